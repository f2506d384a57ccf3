// Defines the result of a failed health check, as it is stored in the status of a task.
//
// The output comes from the user's program. It may be large, may contain terminal escape sequences
// and may quote passwords. It is therefore kept apart from the task's error, which is also sent to
// alert targets and copied into events and into the messages of other objects.

import { limits } from '../base/limits.ts'
import { sanitizeText } from '../base/text.ts'

export interface FailedCheck {
  /** The exit code of the check, or -1 if the check timed out or could not be run. */
  readonly exitCode: number
  /** One printable line of at most `limits.checkOutputCharactersMax` characters. */
  readonly output: string
}

const omission = ' … '

/**
 * Converts the latest result of a health check, or returns undefined if the check passed. A long
 * output loses its middle, because programs print the reason either first or last.
 */
export function failedCheckOf(result: FailedCheck | undefined): FailedCheck | undefined {
  if (result === undefined || result.exitCode === 0) return undefined
  const { exitCode, output } = result
  const colourCodes = /\p{Cc}\[[0-9;?]*[A-Za-z]/gu
  const plain = output.replace(colourCodes, (code) => (code.startsWith('\x1b') ? '' : code))
  const line = sanitizeText(plain, plain.length).replace(/\s+/g, ' ').trim()
  const lengthMax = limits.checkOutputCharactersMax
  if (line.length <= lengthMax) return { exitCode, output: line }
  const head = line.slice(0, lengthMax / 2)
  const tail = line.slice(head.length + omission.length - lengthMax)
  return { exitCode, output: `${head}${omission}${tail}`.toWellFormed() }
}

/** Returns the rest of a sentence that starts with "the health check". */
export function describeCheck({ exitCode, output }: FailedCheck): string {
  const outcome = exitCode < 0 ? 'failed' : `exited with code ${exitCode}`
  return output === '' ? `${outcome} and printed nothing` : `${outcome}: ${output}`
}
