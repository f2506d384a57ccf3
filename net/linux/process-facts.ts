// Reads what the kernel reports about a process in /proc.

import { readTextIfAny } from './kernel-files.ts'

/**
 * Returns the fields of /proc/PID/stat that follow the name, which may contain any character. They
 * begin with "state ppid pgrp session". A process that has ended has one empty field.
 */
export function readStatFields(pid: number): readonly string[] {
  return readTextIfAny(`/proc/${pid}/stat`)
    .replace(/^.*\) /s, '')
    .split(' ')
}

/** Returns the process's resident memory that no file backs, or 0 if the process has ended. */
export function readAnonymousBytes(pid: number | 'self'): number {
  return Number(/^RssAnon:\s+(\d+)/m.exec(readTextIfAny(`/proc/${pid}/status`))?.[1] ?? 0) * 1024
}
