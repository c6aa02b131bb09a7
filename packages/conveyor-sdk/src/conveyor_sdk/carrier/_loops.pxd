# The C types of `loops.py`, which Cython compiles as `_loops`. Python never reads this file.
cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

cdef int _PAYLOAD, _KEY, _TYPE, _HEADER, _EVENT_TIME, _HEADER_NAME, _HEADER_TEXT
cdef int _SECONDS, _NANOS, _RECORDS, _TABLE, _ROWS, _KEY_COLUMN, _TIME_COLUMN
cdef uint64_t _U64

@cython.locals(end=Py_ssize_t)
cpdef tuple field(bytes data, Py_ssize_t at, int tag)
@cython.locals(lengths=bytearray)
cpdef record_lengths(bytes data, Py_ssize_t at, bint opened)
cpdef Py_ssize_t place_of(bytes data, Py_ssize_t at, int tag) except -2
@cython.locals(column=bytearray)
cpdef packed_numbers(bytes data, Py_ssize_t at, Py_ssize_t end)
cpdef sum_u32(bytes column)
cpdef highest_u32(bytes column)
@cython.locals(column=bytearray)
cpdef counted_u64(first, Py_ssize_t count)
cpdef first_not_above(bytes column, least)
@cython.locals(count=Py_ssize_t, place=Py_ssize_t, starts=list, ends=list)
cpdef tuple neighbour_runs(bytes column)
@cython.locals(count=Py_ssize_t, place=Py_ssize_t, end=Py_ssize_t, found=bytearray, first=bytes)
cpdef lineages(bytes origin_indexes, bytes offsets, bytes paths, base)

@cython.locals(size=int64_t, shift=int, byte=int64_t)
cdef Py_ssize_t _end(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
cdef Py_ssize_t _start(const unsigned char* data, Py_ssize_t at) noexcept nogil
@cython.locals(last=Py_ssize_t)
cdef Py_ssize_t _number_end(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
@cython.locals(other=int, kind=int)
cdef Py_ssize_t _place_of(const unsigned char* data, Py_ssize_t at, Py_ssize_t end, int tag) noexcept nogil
@cython.locals(count=Py_ssize_t)
cdef Py_ssize_t _count_numbers(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
@cython.locals(place=Py_ssize_t, value=uint64_t, byte=uint64_t, shift=int)
cdef bint _fill_numbers(
    const unsigned char* data, Py_ssize_t at, Py_ssize_t end, unsigned char* column
) noexcept nogil
@cython.locals(byte=int, second=int, more=int)
cdef bint _is_text(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
@cython.locals(tag=int, stop=Py_ssize_t)
cdef bint _is_header(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
cdef bint _is_time(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
@cython.locals(tag=int, stop=Py_ssize_t)
cdef bint _is_table(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
@cython.locals(tag=int, stop=Py_ssize_t)
cdef bint _is_record(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
@cython.locals(count=Py_ssize_t)
cdef Py_ssize_t _count_records(const unsigned char* data, Py_ssize_t at, Py_ssize_t end) noexcept nogil
@cython.locals(place=Py_ssize_t, start=Py_ssize_t, stop=Py_ssize_t)
cdef bint _fill_lengths(
    const unsigned char* data, Py_ssize_t at, Py_ssize_t end, bint opened, unsigned char* lengths
) noexcept nogil
@cython.locals(b0=uint32_t, b1=uint32_t, b2=uint32_t, b3=uint32_t)
cdef uint32_t _read_u32(const unsigned char* data, Py_ssize_t at) noexcept nogil
@cython.locals(
    b0=uint64_t, b1=uint64_t, b2=uint64_t, b3=uint64_t,
    b4=uint64_t, b5=uint64_t, b6=uint64_t, b7=uint64_t
)
cdef uint64_t _read_u64(const unsigned char* data, Py_ssize_t at) noexcept nogil
cdef void _write_u32(unsigned char* out, Py_ssize_t at, uint32_t value) noexcept nogil
cdef void _write_u64(unsigned char* out, Py_ssize_t at, uint64_t value) noexcept nogil
cdef void _write_u64_big(unsigned char* out, Py_ssize_t at, uint64_t value) noexcept nogil
@cython.locals(total=uint64_t, place=Py_ssize_t)
cdef uint64_t _sum_u32(const unsigned char* column, Py_ssize_t count) noexcept nogil
@cython.locals(highest=uint32_t, place=Py_ssize_t)
cdef uint32_t _highest_u32(const unsigned char* column, Py_ssize_t count) noexcept nogil
@cython.locals(place=Py_ssize_t)
cdef void _count_up(uint64_t first, Py_ssize_t count, unsigned char* column) noexcept nogil
@cython.locals(value=uint64_t, place=Py_ssize_t)
cdef Py_ssize_t _first_not_above(const unsigned char* column, Py_ssize_t count, uint64_t least) noexcept nogil
@cython.locals(value=uint64_t)
cdef Py_ssize_t _run_end(const unsigned char* column, Py_ssize_t place, Py_ssize_t count) noexcept nogil
@cython.locals(index=uint32_t, path=uint64_t)
cdef Py_ssize_t _same_origin_end(
    const unsigned char* origin_indexes, const unsigned char* paths, Py_ssize_t place, Py_ssize_t count
) noexcept nogil
@cython.locals(high=uint64_t, low=uint64_t, offset=uint64_t, total=uint64_t, carried=uint64_t, byte=int)
cdef void _add_offsets(
    const unsigned char* first, const unsigned char* offsets, Py_ssize_t place, Py_ssize_t end, unsigned char* found
) noexcept nogil
