# The C types of `record_fields.py`, which Cython compiles as `_record_fields`. Python never reads this file.
cimport cython
from libc.stdint cimport int64_t, uint64_t

cdef int _KEY, _TYPE, _HEADER, _EVENT_TIME, _HEADER_NAME, _HEADER_TEXT, _SECONDS, _NANOS
cdef uint64_t _U64, _RANGE_S
cdef int64_t _BEFORE_EPOCH_S
cdef Py_ssize_t _TIME_BYTES_MAX, _PREFIX_BYTES_MAX
cdef object _EPOCH, datetime, timedelta

@cython.locals(
    texts=list, kind_text=bytes, first=bytes, second=bytes, place=Py_ssize_t,
    size=Py_ssize_t, out=bytearray, at=Py_ssize_t, days=int64_t, seconds=int64_t, micros=int64_t
)
cpdef bytes serialized(key, kind, headers, event_time)
@cython.locals(
    found=list, data=bytes, headers=dict, at=Py_ssize_t, end=Py_ssize_t, stop=Py_ssize_t, tag=int,
    micros=int64_t, last_micros=int64_t
)
cpdef list parsed(list others)
@cython.locals(at=Py_ssize_t, end=Py_ssize_t, stop=Py_ssize_t, tag=int, micros=int64_t)
cpdef moment(bytes data)
@cython.locals(
    found=list, data=bytes, last=bytes, at=Py_ssize_t, end=Py_ssize_t, stop=Py_ssize_t, tag=int,
    middle=Py_ssize_t, text_at=Py_ssize_t, text_end=Py_ssize_t
)
cpdef list header_values(list others, bytes name)

@cython.locals(place=Py_ssize_t, difference=cython.uchar)
cdef bint _equals(
    const unsigned char* data, Py_ssize_t at, Py_ssize_t end, const unsigned char* other, Py_ssize_t size
) noexcept nogil
cdef bytes _utf8(str text)
cdef Py_ssize_t _put_header(unsigned char* out, Py_ssize_t at, bytes name, bytes text) except -1
@cython.locals(total=Py_ssize_t)
cdef Py_ssize_t _field_size(Py_ssize_t size) noexcept nogil
@cython.locals(middle=Py_ssize_t)
cdef Py_ssize_t _header_middle(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
cdef Py_ssize_t _put_field(
    unsigned char* out, Py_ssize_t at, int tag, const unsigned char* content, Py_ssize_t size
) noexcept nogil
@cython.locals(place=Py_ssize_t)
cdef Py_ssize_t _put_bytes(unsigned char* out, Py_ssize_t at, const unsigned char* content, Py_ssize_t size) noexcept nogil
cdef Py_ssize_t _put_number(unsigned char* out, Py_ssize_t at, uint64_t value) noexcept nogil
@cython.locals(end=Py_ssize_t)
cdef Py_ssize_t _put_time(unsigned char* out, Py_ssize_t at, int64_t seconds, int64_t nanos) noexcept nogil
cdef bytes _written(const unsigned char* out, Py_ssize_t end)
@cython.locals(middle=Py_ssize_t)
cdef bint _add_header(dict headers, bytes data, Py_ssize_t at, Py_ssize_t end) except -1
@cython.locals(seconds=uint64_t, nanos=uint64_t, value=uint64_t, byte=uint64_t, tag=int, shift=int)
cdef int64_t _micros(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
@cython.locals(size=int64_t, shift=int, byte=int64_t)
cdef Py_ssize_t _end(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
cdef Py_ssize_t _start(const unsigned char* data, Py_ssize_t at) noexcept nogil
cdef bytes _part(const unsigned char* data, Py_ssize_t start, Py_ssize_t end)
