// Defines validation problems. Validation continues after the first problem, so that the user can
// fix all problems at once.

import { CodedError, type ErrorCode } from '../base/error.ts'
import { limits } from '../base/limits.ts'

export interface Problem {
  readonly code: ErrorCode
  /** The location in the JSON, such as "Spec.TaskTemplate.Placement.Constraints[0]". */
  readonly path: string
  /** The error message. If Swarm has the same rule, this is Swarm's message. */
  readonly message: string
}

/** Returns a problem with the code invalid-argument. */
export function invalid(path: string, message: string): Problem {
  return { code: 'invalid-argument', path, message }
}

/**
 * Throws an error for the first problem, if there is one. The error lists all problems in
 * `detail.problems`.
 */
export function throwFirst(found: Iterable<Problem>): void {
  const problems = [...found]
  const [first] = problems
  if (first === undefined) return
  const lines = problems.map(({ path, message }) => `${path}: ${message}`)
  const rest = lines.length - limits.problemsMax
  throw new CodedError(first.code, first.message, {
    detail: {
      path: first.path,
      problems:
        rest > 0 ? [...lines.slice(0, limits.problemsMax), `and ${rest} more problems`] : lines,
    },
  })
}
