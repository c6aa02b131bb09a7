# The C types of `record_slots.py`, which Cython compiles as `_record_slots`. Python never reads this file.
cimport cython

cdef extern from "Python.h":
    int _assign "PyObject_GenericSetAttr"(object record, object name, object value) except -1

cpdef fill(record, value, key, kind, headers, event_time, route)
@cython.locals(records=list, place=Py_ssize_t)
cpdef list assembled(record_class, list values, list fields)
