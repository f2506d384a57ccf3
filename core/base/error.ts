// Defines CodedError, the class for all failures that are not bugs, and the table of its codes.
// Callers branch on `code`, never on the message.
//
// `rpc` is the name of the gRPC code that Docker Swarm puts in front of its control API errors.
// Users and scripts rely on these texts, so the HTTP API returns `rpc error: code = RPC desc =
// MESSAGE` for codes that have `rpc`, and MESSAGE for the other codes.

import { codeOf, describeFault, systemWords } from './system-faults.ts'

interface CodeRow {
  readonly status: number
  readonly rpc?: string
  readonly meaning: string
}

/** Maps each error code to its HTTP status, its gRPC code name and its meaning. */
export const errorCodes = {
  'bad-request': { status: 400, meaning: 'the request cannot be read' },
  'invalid-argument': { status: 400, rpc: 'InvalidArgument', meaning: 'a field breaks a rule' },
  'not-found': { status: 404, meaning: 'no object of that name or id' },
  unauthenticated: { status: 401, meaning: 'a login is not taken' },
  forbidden: { status: 403, meaning: 'never allowed on this object' },
  conflict: { status: 409, meaning: 'the state forbids it' },
  'already-exists': { status: 409, rpc: 'AlreadyExists', meaning: 'the name is taken' },
  'failed-precondition': {
    status: 400,
    rpc: 'FailedPrecondition',
    meaning: 'not in the present state',
  },
  'out-of-sequence': { status: 500, rpc: 'Unknown', meaning: 'changed since it was read' },
  'in-use': { status: 400, rpc: 'InvalidArgument', meaning: 'something still refers to it' },
  'too-large': { status: 413, meaning: 'over a limit in bytes' },
  unimplemented: { status: 501, rpc: 'Unimplemented', meaning: 'Swarm has no such change' },
  'not-supported': { status: 501, meaning: 'known, and not honoured by this build' },
  'permission-denied': {
    status: 403,
    rpc: 'PermissionDenied',
    meaning: 'the other side does not trust this node',
  },
  'not-a-member': {
    status: 403,
    rpc: 'PermissionDenied',
    meaning: 'the cluster knows no node with that id and key',
  },
  'not-in-swarm': { status: 503, meaning: 'this node belongs to no cluster' },
  'not-a-manager': { status: 503, meaning: 'this node is a worker' },
  locked: { status: 503, meaning: 'the manager waits for its unlock key' },
  'no-leader': { status: 503, rpc: 'Unknown', meaning: 'no quorum of managers' },
  unavailable: { status: 503, meaning: 'a part we need does not answer' },
  'resource-exhausted': { status: 503, meaning: 'a queue or table is full' },
  timeout: { status: 504, meaning: 'no answer in time' },
  'damaged-data': { status: 500, meaning: 'data on disk is not what was written' },
  'disk-full': { status: 507, meaning: 'the state folder cannot be written' },
  engine: { status: 500, meaning: 'the container engine refused' },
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
    // The message may quote external text and is sent to other nodes, whose decoder rejects lone
    // surrogates.
    const text = message.toWellFormed()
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
  return systemWords(codeOf(error)) ?? reasonOf(error)
}
