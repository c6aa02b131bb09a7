"""Three bounded sources over the same four files; each writes its positions in another form."""

from collections.abc import AsyncGenerator, Iterator

from conveyor_sdk import run, source

FILES = ["a.csv", "b.csv", "c d.csv", "e.csv"]


def after(index: int) -> Iterator[tuple[dict[str, object], int]]:
    """Yield the files from `index` on, each with its index."""
    for each in range(index, len(FILES)):
        yield {"partition": FILES[each], "offset": each}, each


@source(bounded=True)
async def names(resume: str | None) -> AsyncGenerator[tuple[dict[str, object], str], None]:
    for record, index in after(0 if resume is None else FILES.index(resume) + 1):
        yield record, FILES[index]


@source(bounded=True)
async def numbers(resume: int | None) -> AsyncGenerator[tuple[dict[str, object], int], None]:
    for record, index in after(0 if resume is None else resume + 1):
        yield record, index


@source(bounded=True)
async def tokens(resume: bytes | None) -> AsyncGenerator[tuple[dict[str, object], bytes], None]:
    for record, index in after(0 if resume is None else FILES.index(resume.decode()) + 1):
        yield record, FILES[index].encode()


run()
