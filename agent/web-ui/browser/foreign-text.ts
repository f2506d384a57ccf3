// Makes untrusted text, such as names, errors and log lines, safe to display. Terminal colours
// (SGR, ECMA-48 8.3.117) become CSS classes. Other control characters, and characters that change
// the text direction, are shown as escape codes.

/**
 * Matches all control characters except tab and newline. It also matches Unicode's bidirectional
 * controls, line separator and paragraph separator.
 */
const unseen = /[^\P{Cc}\t\n]|[\p{Bidi_Control}\u2028\u2029]/gu

/**
 * Replaces each control or bidirectional character with an escape code such as `\x1b` or `\u202e`.
 */
export function visibleText(text: string): string {
  return text.replace(unseen, (character) => {
    const code = character.charCodeAt(0).toString(16)
    return code.length > 2 ? `\\u${code.padStart(4, '0')}` : `\\x${code.padStart(2, '0')}`
  })
}

/**
 * A part of a line that has a single style. `style` contains class names from page.css, or is
 * empty.
 */
export interface Span {
  readonly text: string
  readonly style: string
}

interface Rendition {
  readonly colour?: string | undefined
  readonly isBold?: boolean
}

/**
 * The eight terminal colours. Black becomes grey and white becomes the default colour, because
 * black is invisible in the dark theme and white in the light theme.
 */
const colours = ['grey', 'red', 'green', 'yellow', 'blue', 'magenta', 'cyan', undefined]

/**
 * Splits a line wherever its colour changes. Background colours, blinking and concealment are
 * ignored, so that all text stays readable.
 */
export function parseColours(line: string): readonly Span[] {
  const spans: Span[] = []
  let rendition: Rendition = {}
  // The optional second sequence, "erase to the end of the line", is printed by grep and gcc after each colour.
  // biome-ignore lint/suspicious/noControlCharactersInRegex: escape sequences begin with a control character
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
      // An extended colour is either a palette index (5;N), where the first 16 are the named colours, or RGB (2;R;G;B).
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
