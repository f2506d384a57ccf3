// Splits a command line into arguments. For example, "sh -c 'a b'" has three arguments.

import { CodedError } from './error.ts'

/** Splits a line into words as a shell would, honouring quotes, backslashes and comments. */
export function splitWords(text: string): readonly string[] {
  const words: string[] = []
  const word =
    /\s*(?:#[^\n]*|((?:[^\s"'\\#]|\\[\s\S]|"(?:[^"\\]|\\[\s\S])*"|'[^']*')(?:[^\s"'\\]|\\[\s\S]|"(?:[^"\\]|\\[\s\S])*"|'[^']*')*))/y
  while (text.slice(word.lastIndex).trim() !== '') {
    const at = word.lastIndex
    const match = word.exec(text)
    if (match === null) throw invalid(unterminatedError(text.slice(at)))
    if (match[1] !== undefined) words.push(unquote(match[1]))
  }
  return words
}

function unquote(word: string): string {
  return word.replace(
    /\\([\s\S])|"((?:[^"\\]|\\[\s\S])*)"|'([^']*)'/g,
    (_, escaped?: string, double?: string, single?: string) =>
      escaped ?? double?.replace(/\\([\s\S])/g, '$1') ?? single ?? '',
  )
}

function unterminatedError(rest: string): string {
  if (/\\$/.test(rest)) return 'EOF found after escape character'
  return 'EOF found when expecting closing quote'
}

function invalid(message: string): CodedError {
  return new CodedError('invalid-argument', message)
}
