# The C types of `record_run.py`, which Cython compiles as `_record_run`. Python never reads this file.
cimport cython

cdef int NOT_TAKEN, TAKEN, LOOK
cdef object _OFFSET_MAX, monotonic
cdef Py_ssize_t _KEPT
cdef list _heads, _tagged

cdef class RecordRun:
    cdef readonly list parts
    cdef readonly Py_ssize_t count
    cdef readonly Py_ssize_t size
    cdef readonly Py_ssize_t payload_bytes_max

    @cython.locals(record=bytes, size=Py_ssize_t)
    cpdef Py_ssize_t add(self, bytes payload, bytes others) except -1
    @cython.locals(end=Py_ssize_t, length=Py_ssize_t, size=Py_ssize_t)
    cpdef Py_ssize_t add_all(self, list payloads, list others, Py_ssize_t place, Py_ssize_t room) except -1
    cpdef cut_back(self, Py_ssize_t count, Py_ssize_t size)

cdef class SourceRun(RecordRun):
    cdef readonly list marks
    cdef public object last
    cdef public Py_ssize_t unsent
    cdef public Py_ssize_t count_full
    cdef public Py_ssize_t size_full
    cdef public double look_at

    @cython.locals(length=Py_ssize_t)
    cpdef int take(self, item) except -1
    cpdef add_unsent(self, named)
    @cython.locals(count=Py_ssize_t, size=Py_ssize_t, more=Py_ssize_t)
    cpdef tuple cut(self, Py_ssize_t count_max, Py_ssize_t size_max)
    @cython.locals(head=bytes, whole=Py_ssize_t)
    cdef Py_ssize_t _size_at(self, Py_ssize_t place)

@cython.locals(place=Py_ssize_t, prefix=bytes)
cdef bytes _prefix(bint of_payload, Py_ssize_t length)
@cython.locals(head=bytes)
cdef bytes _head(Py_ssize_t length)
cdef Py_ssize_t _size(Py_ssize_t length) noexcept
@cython.locals(count=Py_ssize_t)
cdef Py_ssize_t _varint_bytes(Py_ssize_t value) noexcept
@cython.locals(written=bytearray)
cdef bytes _varint(Py_ssize_t value)
