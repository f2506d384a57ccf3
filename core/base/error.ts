// Defines CodedError, the class for all failures that are not bugs, and the table of its codes.
// Callers branch on `code`, never on the message.
//
// In that table, `rpc` is the name of a gRPC code. Docker Swarm puts this name in front of its
// control API errors, and users and scripts rely on these texts. The HTTP API therefore returns
// `rpc error: code = RPC desc = MESSAGE` for codes that have `rpc`, and only MESSAGE for the other
// codes.

import { codeOf, describeErrorCode, describeFault } from './system-faults.ts'
import { sanitizeLines } from './text.ts'

interface CodeRow {
  readonly status: number
  readonly rpc?: string
  readonly meaning: string
}

/** Maps each error code to its HTTP status, its gRPC code name and its meaning. */
export const errorCodes = {
  'bad-request': { status: 400, meaning: 'the request is malformed' },
  'invalid-argument': {
    status: 400,
    rpc: 'InvalidArgument',
    meaning: 'a field has an invalid value',
  },
  'not-found': { status: 404, meaning: 'no object has that name or ID' },
  unauthenticated: { status: 401, meaning: 'the credentials were rejected' },
  forbidden: { status: 403, meaning: 'the operation is never allowed on this object' },
  conflict: { status: 409, meaning: 'the operation conflicts with the current state' },
  'already-exists': { status: 409, rpc: 'AlreadyExists', meaning: 'the name is taken' },
  'failed-precondition': {
    status: 400,
    rpc: 'FailedPrecondition',
    meaning: 'the operation is not allowed in the current state',
  },
  'out-of-sequence': {
    status: 500,
    rpc: 'Unknown',
    meaning: 'the object has changed since it was read',
  },
  'in-use': {
    status: 400,
    rpc: 'InvalidArgument',
    meaning: 'another object still refers to this object',
  },
  'too-large': { status: 413, meaning: 'a size limit was exceeded' },
  unimplemented: {
    status: 501,
    rpc: 'Unimplemented',
    meaning: 'Swarm does not allow this change either',
  },
  'not-supported': { status: 501, meaning: 'this build does not support the feature' },
  'permission-denied': {
    status: 403,
    rpc: 'PermissionDenied',
    meaning: 'the other side does not trust this node',
  },
  'not-a-member': {
    status: 403,
    rpc: 'PermissionDenied',
    meaning: 'no node of the cluster has that ID and key',
  },
  'not-in-swarm': { status: 503, meaning: 'this node belongs to no cluster' },
  'not-a-manager': { status: 503, meaning: 'this node is a worker' },
  locked: { status: 503, meaning: 'the manager waits for its unlock key' },
  'no-leader': { status: 503, rpc: 'Unknown', meaning: 'the managers have no quorum' },
  unavailable: { status: 503, meaning: 'a required component is not responding' },
  'resource-exhausted': { status: 503, meaning: 'a queue or table is full' },
  timeout: { status: 504, meaning: 'there was no response in time' },
  'damaged-data': { status: 500, meaning: 'data on disk is corrupt' },
  'disk-full': { status: 507, meaning: 'the state directory cannot be written' },
  engine: { status: 500, meaning: 'the container engine returned an error' },
  internal: { status: 500, meaning: 'a bug' },
} as const satisfies Record<string, CodeRow>

export type ErrorCode = keyof typeof errorCodes

/**
 * An error with a code from `errorCodes`. `detail` holds data for logs and JSON, and must never
 * contain a secret.
 */
export class CodedError extends Error {
  override readonly name = 'CodedError'
  readonly code: ErrorCode
  readonly detail: Readonly<Record<string, unknown>>
  constructor(
    code: ErrorCode,
    message: string,
    options: { detail?: Record<string, unknown>; cause?: unknown } = {},
  ) {
    // Replace lone surrogates, which quoted external text may contain. The message is sent to other
    // nodes, and their decoder rejects lone surrogates. Docker's CLI prints the message unchanged, so
    // control characters are replaced too.
    const text = sanitizeLines(message)
    super(text, options.cause === undefined ? undefined : { cause: options.cause })
    this.code = code
    this.detail = options.detail ?? {}
  }
}

/** Reports whether the error is a CodedError with one of the given codes. */
export function hasCode(error: unknown, ...codes: readonly ErrorCode[]): error is CodedError {
  return error instanceof CodedError && codes.includes(error.code)
}

/** Returns the error message that a client of the Docker API sees. */
export function formatError(error: CodedError): string {
  const row: CodeRow = errorCodes[error.code]
  return row.rpc === undefined
    ? error.message
    : `rpc error: code = ${row.rpc} desc = ${error.message}`
}

/**
 * Returns a readable, well-formed message for any thrown value. Error names such as ENOENT are
 * replaced by descriptions.
 */
export function reasonOf(error: unknown): string {
  if (!(error instanceof Error)) return String(error).toWellFormed()
  return (error instanceof CodedError ? error.message : describeFault(error)).toWellFormed()
}

/**
 * Works like `reasonOf`, but omits the path or address, for callers whose message already names it.
 */
export function shortReasonOf(error: unknown): string {
  return describeErrorCode(codeOf(error)) ?? reasonOf(error)
}
