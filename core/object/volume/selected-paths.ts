// The paths that a user selects within a volume or its backup. They are relative to the volume's root.

import { CodedError } from '../../base/error.ts'
import { printableJson } from '../../base/text.ts'
import { isWithin } from './task-storage.ts'

/** A node stores the paths of each restore for its undo, and compares every entry with all of them. */
export const selectedPathsMax = 100
export const pathCharactersMax = 4_096

/**
 * Returns clean paths of which none contains another, or undefined for the whole volume. Throws
 * `invalid-argument`.
 */
export function selectPaths(texts: readonly string[]): readonly string[] | undefined {
  if (texts.length > selectedPathsMax) {
    const text = `the request has ${texts.length} paths, but the limit is ${selectedPathsMax}; name their directory instead`
    throw new CodedError('invalid-argument', text)
  }
  const paths = [...new Set(texts.map(parsePath))]
  if (paths.length === 0 || paths.includes('')) return undefined
  return paths.filter((path) => !paths.some((other) => other !== path && isWithin(path, other)))
}

/** Reports whether the entry is one of the paths or lies below one. */
export function isSelected(entry: string, paths: readonly string[] | undefined): boolean {
  return paths?.some((path) => isWithin(entry, path)) ?? true
}

/** Reports whether the entry is selected, or leads to one of the paths. */
export function isNeeded(entry: string, paths: readonly string[] | undefined): boolean {
  return entry === '' || isSelected(entry, paths) || !!paths?.some((path) => isWithin(path, entry))
}

function parsePath(text: string): string {
  if (text.length > pathCharactersMax) {
    const problem = `a path has ${text.length} characters, but the limit is ${pathCharactersMax}; name its directory instead`
    throw new CodedError('invalid-argument', problem)
  }
  const names = text.split('/').filter((name) => name !== '' && name !== '.')
  if (text !== '' && !text.includes('\0') && !names.includes('..')) return names.join('/')
  const problem = `${printableJson(text)} is not a path in a volume; start at the volume's root, and do not use ".."`
  throw new CodedError('invalid-argument', problem)
}
