// Colours text on terminals. Output stays plain if it goes to a file or pipe, if NO_COLOR is set
// (no-color.org), or if TERM is "dumb".

import type { CliIo, CliOutput } from '../cli-io.ts'
import { type Styled, styled } from './terminal-text.ts'

const codes = { red: 31, green: 32, yellow: 33 } as const

export type Colour = keyof typeof codes

/** Returns one line of text, which has the given colour if the output supports colour. */
export function paint(
  { env }: Pick<CliIo, 'env'>,
  output: CliOutput,
  { text, colour }: { readonly text: string; readonly colour: Colour },
): Styled {
  const isPlain = (env['NO_COLOR'] ?? '') !== '' || env['TERM'] === 'dumb'
  return isPlain || !output.isTty ? styled`${text}` : styled`\x1b[${codes[colour]}m${text}\x1b[0m`
}
