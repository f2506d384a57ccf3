// Identifies a location in a Compose file by a path, which consists of the keys and indices that
// lead to the location. Code in core works only with these paths. The CLI, which parsed the text,
// maps the paths to line numbers.

import { CodedError } from '../base/error.ts'

/** The path to a value, such as ['services', 'web', 'ports', 0]. */
export type DocumentPath = readonly (string | number)[]

/** A problem or warning about a Compose file, with the path that it concerns. */
export interface Finding {
  readonly place: DocumentPath
  readonly message: string
}

/** The findings collected while reading a file. Problems stop a deployment, and warnings do not. */
export interface Findings {
  readonly problems: Finding[]
  readonly warnings: Finding[]
  /**
   * Notes about the variables used at each path, such as " (TAG is not set)". A note is appended to
   * any error or warning about that path.
   */
  readonly variables: Map<string, string>
}

export function noFindings(): Findings {
  return { problems: [], warnings: [], variables: new Map() }
}

/** Formats a path as text, such as "services.web.ports[0]". */
export function formatPlace(place: DocumentPath): string {
  return place.reduce<string>((text, key) => {
    if (typeof key === 'number') return `${text}[${key}]`
    return text === '' ? key : `${text}.${key}`
  }, '')
}

/**
 * Creates an error about a path in the Compose file. `placeOf` retrieves the path from the error.
 */
export function errorAt(place: DocumentPath, message: string): CodedError {
  return new CodedError('invalid-argument', `${formatPlace(place)}: ${message}`, {
    detail: { place },
  })
}

/** Returns the document path that an error refers to, if it has one. */
export function placeOf(error: CodedError): DocumentPath | undefined {
  const { place } = error.detail
  return Array.isArray(place) ? place : undefined
}
