"""Crash testing for log storages: record I/O, rebuild and damage disks, and verify them."""
