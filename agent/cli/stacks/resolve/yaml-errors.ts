// Explains YAML syntax errors to the author of the file, because the parser's own messages are
// written for programmers. Only the first error is explained, since later errors usually follow
// from it.

/**
 * The maximum nesting depth. The limit is high enough for any handwritten file, and low enough to
 * avoid a stack overflow.
 */
export const depthMax = 100
export const tooDeep = `nested more than ${depthMax} levels deep`

/**
 * An error from the YAML parser. The parser's message is shown if this file has no explanation for
 * the error code.
 */
interface SyntaxError {
  readonly code: string
  readonly message: string
}

interface Where {
  readonly text: string
  /** The line number, starting at 1. */
  readonly line: number
}

/**
 * Matches Unicode spaces that YAML does not treat as white space. They are often pasted from web
 * pages and word processors.
 */
const oddSpace = /[\u00a0\u1680\u2000-\u200b\u202f\u205f\u3000\ufeff]/

/** Returns a message that tells the user what to change in the line. */
export function explainSyntax({ code, message }: SyntaxError, { text, line }: Where): string {
  const lines = text.split('\n')
  const here = lines[line - 1] ?? ''
  if (/^\s*(```|~~~)/.test(here)) {
    return `${here.trim()} is Markdown, not YAML: remove the lines that start with ${here.trim().slice(0, 3)}`
  }
  const odd = [here, lines[line - 2] ?? ''].find((each) => oddSpace.test(each))
  if (odd !== undefined) return oddSpaceIn(odd)
  return (
    words[code]?.(shortened(withoutValue(here.trim())), shortened(message)) ??
    `invalid YAML: ${shortened(message)}`
  )
}

/** A message quotes at most this many characters, because a generated file may be a single line. */
const quotedCharactersMax = 200

function shortened(text: string): string {
  return text.length > quotedCharactersMax ? `${text.slice(0, quotedCharactersMax)}...` : text
}

/** Cuts a line after its key, because the value may hold a password. */
function withoutValue(line: string): string {
  const [key = ''] = /^- (?:[\w.]+(?:=|: ))?|^(?:\w[\w.-]*[:=]? ?)?/.exec(line) ?? []
  return key === line ? line : `${key}...`
}

function oddSpaceIn(text: string): string {
  const code = oddSpace.exec(text)?.[0].charCodeAt(0).toString(16).toUpperCase().padStart(4, '0')
  return `found a special space character (U+${code}), probably copied from a web page: replace it with a normal space`
}

const indentation = 'inconsistent indentation: indent this line like the other lines of its block'

const words: Readonly<Record<string, (line: string, message: string) => string>> = {
  TAB_AS_INDENT: () => 'the line is indented with a tab: use spaces instead',
  BAD_INDENT: (_, message) =>
    message.startsWith('Flow')
      ? `a ${/map/.test(message) ? '{' : '['} before this line is not closed, or this line is not indented`
      : indentation,
  MULTILINE_IMPLICIT_KEY: (line) =>
    `missing ":" after ${JSON.stringify(line)}: write ${JSON.stringify(`${line}:`)}, or indent the following lines`,
  BLOCK_AS_IMPLICIT_KEY: () =>
    'an unquoted value cannot contain ": " or be followed by indented lines: put the value in quotes, or correct the indentation',
  BAD_SCALAR_START: (_, message) =>
    `a value cannot begin with ${message.at(-1)}: put the whole value in quotes`,
  BAD_ALIAS: () => 'a value that begins with * or & has to be in quotes',
  BAD_DQ_ESCAPE: (_, message) =>
    `${message.split(' ').at(-1)} is not a valid escape sequence in double quotes: write \\\\ for a backslash, or use single quotes`,
  MISSING_CHAR: (line, message) =>
    message.startsWith('Missing closing')
      ? `a ${message.includes('"') ? 'double' : 'single'} quote before this line is not closed`
      : `${JSON.stringify(line)} is missing a colon, a comma or a line break`,
  UNEXPECTED_TOKEN: (line) =>
    `unexpected text after the end of a value in ${JSON.stringify(line)}: put the whole value in quotes`,
  RESOURCE_EXHAUSTION: () => tooDeep,
  KEY_OVER_1024_CHARS: () => 'a key has more than 1024 characters',
}
