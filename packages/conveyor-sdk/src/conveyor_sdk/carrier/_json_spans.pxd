# The C types of `json_spans.py`, which Cython compiles as `_json_spans`. Python never reads this file.
cimport cython
from libc.stdint cimport int32_t, int64_t, uint64_t
from libc.string cimport memchr, memcpy

ctypedef const unsigned char* Text
ctypedef Py_ssize_t Index

cdef extern from "Python.h":
    void* _release_gil "PyEval_SaveThread"()
    void _acquire_gil "PyEval_RestoreThread"(void* thread)

cdef inline Index _find(Text data, int byte, Index start, Index end) noexcept nogil:
    cdef Text found = <Text>memchr(data + start, byte, end - start)
    return found - data if found else -1

cdef inline uint64_t _eight_bytes(Text data, Index at) noexcept nogil:
    cdef uint64_t word
    memcpy(&word, data + at, 8)
    return word

@cython.boundscheck(False)
cdef inline void _copy(unsigned char[::1] target, Index to, Text data, Index at, Index size) noexcept nogil:
    if size:
        memcpy(&target[to], data + at, size)

cdef Index _NUMBER_BYTES_MAX
cdef uint64_t _EACH_BYTE

@cython.locals(text=Text, size=Index, at=Index, count=Index, thread=cython.p_void)
cpdef Index find_line_ends(bytes data, int terminator, int64_t[::1] ends) except -1
@cython.locals(text=Text, size=Index, line=Index, used=Index, start=Index, end=Index)
cpdef copy_values(bytes data, int64_t[:, ::1] spans, int32_t[::1] bounds, unsigned char[::1] values)
@cython.locals(size=Index, columns_size=Index, at=Index, count=Index, end=Index, text=Text, names=Text, thread=cython.p_void)
cpdef bint find_values(bytes data, bytes columns, bint skips_others, int64_t[:, :, ::1] spans) except -1
@cython.locals(
    at=Index, count=Index, column=Index, entry=Index, line=Index, has_more=bint, key=Index, key_end=Index,
    start=Index, end=Index, tried=Index, quote=Index,
)
cdef Index _lines(Text data, Index size, Text columns, bint skips_others, int64_t[:, :, ::1] spans) noexcept nogil
cdef bint _is_named(Text data, Index start, Index end, Text columns, Index entry) noexcept nogil
cdef bint _has_kind(int first, int kind) noexcept nogil
cdef Index _after_value(Text data, Index at, Index size) noexcept nogil
@cython.locals(controls=uint64_t, quotes=uint64_t, backslashes=uint64_t)
cdef bint _is_plain(uint64_t word) noexcept nogil
cdef Index _after_string(Text data, Index at) noexcept nogil
@cython.locals(at=Index, exponent=Index)
cdef Index _after_number(Text data, Index start) noexcept nogil
@cython.locals(at=Index)
cdef Index _after_digits(Text data, Index start) noexcept nogil
@cython.locals(index=Index)
cdef Index _after_word(Text data, Index at, const char* word, Index length) noexcept nogil
cdef Index _after_spaces(Text data, Index at) noexcept nogil
