// Separates the code of a TypeScript file from text that only looks like code.
//
// A rule such as "core must not use Date" must not match a comment, a message or a regular
// expression. This file therefore scans the source once and replaces comments, strings, template
// text and regular expressions with spaces, which preserves lines and columns. It does not use a
// parser, and relies on the code being formatted.

/** An import or re-export, at any position in a file. */
export interface Import {
  readonly line: number
  readonly path: string
  /** The imported names. The list is empty if the module is imported as a whole. */
  readonly names: readonly string[]
  /** True for `import type` and `export type`, which are erased at run time. */
  readonly isType: boolean
  /** True for `import('...')`, which loads the module only when the expression is evaluated. */
  readonly isLazy: boolean
}

export interface SourceText {
  readonly lines: readonly string[]
  /** The same lines, with everything except code replaced by spaces. */
  readonly code: readonly string[]
  readonly imports: readonly Import[]
}

/**
 * After these tokens, a slash starts a regular expression. After a name, a number or a closing
 * bracket, it is a division.
 */
const beforePattern = /(^|[(,=:[!&|?{};+\-*%<>~^]|\b(return|typeof|case|in|of|do|else|void|yield))$/

export function readSourceText(text: string): SourceText {
  const masked = mask(text)
  return { lines: text.split('\n'), code: masked.split('\n'), imports: importsOf(text, masked) }
}

function mask(text: string): string {
  const out = [...text.split('')]
  const blank = (from: number, to: number): void => {
    for (let at = from; at < to; at++) if (out[at] !== '\n') out[at] = ' '
  }
  // This stack holds the brace depth of each enclosing template expression, with the innermost
  // last.
  const templates: number[] = []
  let at = 0
  let significant = ''
  while (at < text.length) {
    const char = text[at] ?? ''
    const pair = text.slice(at, at + 2)
    let end = at + 1
    if (pair === '//') {
      end = indexOrEnd(text, '\n', at)
      blank(at, end)
    } else if (pair === '/*') {
      end = Math.min(text.length, indexOrEnd(text, '*/', at + 2) + 2)
      blank(at, end)
    } else if (char === "'" || char === '"') {
      end = endOfQuoted(text, at + 1, char)
      blank(at + 1, end - 1)
      significant = char
    } else if (char === '`' || (char === '}' && templates.at(-1) === 0)) {
      if (char === '}') templates.pop()
      end = endOfTemplateText(text, at + 1)
      if (text[end - 1] === '{') templates.push(0)
      blank(at, end)
      significant = text[end - 1] === '{' ? '(' : 'x'
    } else if (char === '/' && beforePattern.test(significant)) {
      end = endOfPattern(text, at + 1)
      blank(at, end)
      significant = 'x'
    } else {
      const depth = templates.at(-1)
      if (depth !== undefined && char === '{') templates[templates.length - 1] = depth + 1
      if (depth !== undefined && char === '}') templates[templates.length - 1] = depth - 1
      if (!/\s/.test(char)) significant = /\w/.test(char) ? wordSoFar(text, at) : char
    }
    at = end
  }
  return out.join('')
}

function wordSoFar(text: string, at: number): string {
  let start = at
  while (start > 0 && /\w/.test(text[start - 1] ?? '')) start -= 1
  return text.slice(start, at + 1)
}

function indexOrEnd(text: string, what: string, from: number): number {
  const index = text.indexOf(what, from)
  return index === -1 ? text.length : index
}

function endOfQuoted(text: string, from: number, quote: string): number {
  let at = from
  while (at < text.length && text[at] !== quote && text[at] !== '\n')
    at += text[at] === '\\' ? 2 : 1
  return Math.min(text.length, at + 1)
}

/** Returns the index after the closing backquote, or after the `${` that opens an expression. */
function endOfTemplateText(text: string, from: number): number {
  for (let at = from; at < text.length; at++) {
    if (text[at] === '\\') at += 1
    else if (text[at] === '`') return at + 1
    else if (text[at] === '$' && text[at + 1] === '{') return at + 2
  }
  return text.length
}

function endOfPattern(text: string, from: number): number {
  let isInClass = false
  for (let at = from; at < text.length && text[at] !== '\n'; at++) {
    const char = text[at]
    if (char === '\\') at += 1
    else if (char === '[') isInClass = true
    else if (char === ']') isInClass = false
    else if (char === '/' && !isInClass) return at + 1
  }
  return from
}

/** `import ... from`, `export ... from`, `import '...'`, `import('...')`, getBuiltinModule('...'). */
const importPattern =
  /\b(import|export)(\s+type\b)?[\s\w{},*$]*?\bfrom\s*(['"])|\b(?:import|getBuiltinModule|require)\s*(\()?\s*(['"])/g

function importsOf(text: string, masked: string): Import[] {
  const found: Import[] = []
  for (const match of masked.matchAll(importPattern)) {
    const start = match.index + match[0].length
    const quote = match[3] ?? match[5] ?? "'"
    const path = text.slice(start, text.indexOf(quote, start))
    const line = text.slice(0, match.index).split('\n').length
    // The names are the words between "import" and "from".
    const names = match[0].match(/[\w$*]+/g)?.slice(1, -1) ?? []
    found.push({
      line,
      path,
      names,
      isType: match[2] !== undefined,
      isLazy: match[4] !== undefined,
    })
  }
  return found
}
