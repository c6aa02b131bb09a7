# The C types of `payloads.py`, which Cython compiles as `_payloads`. Python never reads this file.
cimport cython
from libc.stdint cimport int64_t, uint32_t

cdef int _PAYLOAD

@cython.locals(
    payloads=list, others=list, place=Py_ssize_t, start=Py_ssize_t, stop=Py_ssize_t, content=Py_ssize_t, rest=bytes
)
cpdef tuple cut_payloads(bytes data, Py_ssize_t at, bytes lengths)
@cython.locals(size=Py_ssize_t, at=Py_ssize_t, start=Py_ssize_t)
cpdef bint has_digits(bytes payload, Py_ssize_t count) except -1
cdef bint _is_digit(int byte) noexcept nogil
@cython.locals(start=Py_ssize_t, stop=Py_ssize_t, kept=Py_ssize_t, payload=bytes, others=list)
cdef tuple _split(bytes data, Py_ssize_t at, Py_ssize_t end)
@cython.locals(size=int64_t, shift=int, byte=int64_t, fits=bint)
cdef Py_ssize_t _content(const unsigned char* data, Py_ssize_t at, Py_ssize_t end, bint whole) noexcept nogil
@cython.locals(value=int64_t, shift=int)
cdef int64_t _number(const unsigned char* data, Py_ssize_t at) noexcept nogil
@cython.locals(b0=uint32_t, b1=uint32_t, b2=uint32_t, b3=uint32_t)
cdef uint32_t _read_u32(const unsigned char* column, Py_ssize_t at) noexcept nogil
cdef bytes _part(const unsigned char* data, Py_ssize_t start, Py_ssize_t end)
