// Creates the error for an invalid flag value or argument.

import { CodedError } from '../../../core/base/error.ts'

export function invalid(message: string): CodedError {
  return new CodedError('invalid-argument', message)
}
