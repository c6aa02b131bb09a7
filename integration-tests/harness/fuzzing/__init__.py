"""Coverage-guided fuzzing, with atheris, of the parsers that Conveyor implements itself.

Each target module has `check(data)`, which raises if the parser misbehaves on that input, and
`SEEDS`, the inputs that the fuzzer starts from. Tests run them without atheris.
"""
