# The C types of `json_spans.py`, which Cython compiles as `_json_spans`. Python never reads this file.
cimport cython
from libc.stdint cimport int64_t

ctypedef const unsigned char* Text
ctypedef Py_ssize_t Index

cdef extern from "Python.h":
    void* _release_gil "PyEval_SaveThread"()
    void _acquire_gil "PyEval_RestoreThread"(void* thread)

cdef Index _NUMBER_BYTES_MAX

@cython.locals(size=Index, columns_size=Index, at=Index, count=Index, end=Index, text=Text, names=Text, thread=cython.p_void)
cpdef bint find_values(bytes data, bytes columns, bint skips_others, int64_t[:, :, ::1] spans) except -1
@cython.locals(
    at=Index, count=Index, column=Index, entry=Index, line=Index, has_more=bint, key=Index, key_end=Index,
    start=Index, end=Index, tried=Index, quote=Index,
)
cdef Index _lines(Text data, Index size, Text columns, bint skips_others, int64_t[:, :, ::1] spans) noexcept nogil
cdef bint _is_named(Text data, Index start, Index end, Text columns, Index entry) noexcept nogil
cdef bint _has_kind(int first, int kind) noexcept nogil
cdef Index _after_value(Text data, Index at) noexcept nogil
cdef Index _after_string(Text data, Index at) noexcept nogil
@cython.locals(at=Index, exponent=Index)
cdef Index _after_number(Text data, Index start) noexcept nogil
@cython.locals(at=Index)
cdef Index _after_digits(Text data, Index start) noexcept nogil
@cython.locals(index=Index)
cdef Index _after_word(Text data, Index at, const char* word, Index length) noexcept nogil
cdef Index _after_spaces(Text data, Index at) noexcept nogil
