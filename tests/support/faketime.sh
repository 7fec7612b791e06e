#!/bin/sh
# Runs faketime. It names its shared memory after its process ID, and fails to start if a killed process with the same
# ID has left that memory behind.
rm -f "/dev/shm/faketime_shm_$$" "/dev/shm/sem.faketime_sem_$$"
exec faketime "$@"
