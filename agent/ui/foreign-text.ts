// Text that others have written: names, errors, lines of logs. Colours of terminals (SGR, ECMA-48 8.3.117) become
// classes; what else would steer a terminal, or turn the direction of writing round, is shown as its code.

/** Control characters but tab and newline, Unicode's for direction, and its separators of lines. */
const unseen = /[^\P{Cc}\t\n]|[\p{Bidi_Control}\u2028\u2029]/gu

/** The text with each control and direction character as its code: `\x1b`, `\u202e`. */
export function visibleText(text: string): string {
  return text.replace(unseen, (character) => {
    const code = character.charCodeAt(0).toString(16)
    return code.length > 2 ? `\\u${code.padStart(4, '0')}` : `\\x${code.padStart(2, '0')}`
  })
}

/** A piece of a line in one style. `style` holds classes of page.css, or is empty. */
export interface Span {
  readonly text: string
  readonly style: string
}

interface Rendition {
  readonly colour?: string | undefined
  readonly isBold?: boolean
}

/** Black and white would vanish in one theme each: they are grey and plain. */
const colours = ['grey', 'red', 'green', 'yellow', 'blue', 'magenta', 'cyan', undefined]

/** Splits a line where its colour changes. Backgrounds, blinking and hiding are dropped: all stays readable. */
export function parseColours(line: string): readonly Span[] {
  const spans: Span[] = []
  let rendition: Rendition = {}
  // The second sequence, "erase to the end of the line", follows each colour of grep's and gcc's.
  // biome-ignore lint/suspicious/noControlCharactersInRegex: these sequences begin with one
  line.split(/\x1b\[([\d;:]*)m(?:\x1b\[K)?/).forEach((part, index) => {
    if (index % 2 === 1) rendition = applyCodes(rendition, part)
    else if (part !== '') spans.push({ text: part, style: styleOf(rendition) })
  })
  return spans
}

function applyCodes(before: Rendition, parameters: string): Rendition {
  let now = before
  const codes = parameters.split(';').map((code) => Number.parseInt(code, 10) || 0)
  for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
    if (code === 0) now = {}
    else if (code === 1 || code === 22) now = { ...now, isBold: code === 1 }
    else if (code === 38 || code === 48 || code === 58) {
      // One of 256 colours (5;N), of which the first 16 are the named ones, or red, green and blue (2;R;G;B).
      const [kind, number = 0] = parameters.includes(':')
        ? []
        : codes.splice(0, codes[0] === 5 ? 2 : 4)
      const colour = kind === 5 && number < 16 ? colours[number % 8] : undefined
      if (code === 38) now = { ...now, colour }
    } else if ((code >= 30 && code <= 39) || (code >= 90 && code <= 97)) {
      now = { ...now, colour: colours[code % 10] }
    }
  }
  return now
}

function styleOf({ colour, isBold }: Rendition): string {
  return [colour && `ansi-${colour}`, isBold && 'ansi-bold'].filter(Boolean).join(' ')
}
