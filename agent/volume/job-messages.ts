// The messages between a job's thread (job-thread.ts) and the main thread (job.ts).

import { hostname } from 'node:os'
import { CodedError, type ErrorCode, reasonOf } from '../../core/base/error.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { hasErrno } from '../../net/native/ffi.ts'
import type { PathMessage } from '../base/path-process.ts'
import type { Progress } from './contracts.ts'

/** Each side stops sending stream data while this many bytes are not acknowledged. */
export const windowBytes = 1024 * 1024

const SQLITE_FULL = 13

export interface Failure {
  readonly code: ErrorCode
  readonly message: string
}

type StreamMessage =
  | { readonly type: 'data'; readonly bytes: Uint8Array }
  | { readonly type: 'acknowledged'; readonly sizeBytes: number }
  | { readonly type: 'end' }

export type ThreadMessage =
  | StreamMessage
  | PathMessage
  | { readonly type: 'progress'; readonly progress: Progress }
  | { readonly type: 'pause' | 'resume' | 'slow' }
  | { readonly type: 'done'; readonly result: unknown }
  | { readonly type: 'failed'; readonly failure: Failure }

export type MainMessage =
  | StreamMessage
  | { readonly type: 'broken'; readonly failure: Failure }
  | { readonly type: 'paused' }
  | { readonly type: 'resumed'; readonly failure?: Failure }

/** Converts an error to plain data. A full disk gets the code `disk-full`. */
export function failureOf(error: unknown, fallback: ErrorCode = 'internal'): Failure {
  const message = reasonOf(error)
  const full = ['ENOSPC', 'EDQUOT']
  if (full.includes(codeOf(error)) || hasErrno(error, ...full))
    return { code: 'disk-full', message }
  if (isScratchFull(error)) {
    const text = `the agent's state directory on ${hostname()} has no room for the list of files; free space on that disk`
    return { code: 'disk-full', message: text }
  }
  return { code: error instanceof CodedError ? error.code : fallback, message }
}

export function isScratchFull(error: unknown): boolean {
  return error instanceof Error && 'errcode' in error && error.errcode === SQLITE_FULL
}

export function errorOf({ code, message }: Failure): CodedError {
  return new CodedError(code, message)
}
