// Defines the severity levels (tones) and their icons. Colour is always accompanied by an icon or a
// word.

import { h, type Tree } from './tree.ts'

/**
 * The severity of a status. `bad` means that something should be running but is not. `warn` and
 * `wait` mean that something needs attention or is pending. `move` means that something is
 * changing. `well` (healthy) and `told` (an alert was sent) have no colour.
 */
export type Tone = 'bad' | 'warn' | 'wait' | 'move' | 'well' | 'told'

const shapes: Readonly<Record<Tone, string>> = {
  bad: 'M2.5 2.5l7 7M9.5 2.5l-7 7',
  warn: 'M6 1.5L11 10.5H1zM6 5v2.2M6 9v.01',
  wait: 'M6 1.2a4.8 4.8 0 1 0 .01 0M6 3.5V6l1.8 1.2',
  move: 'M2 6h8M6.5 2.5L10 6l-3.5 3.5',
  well: 'M2 6.5l2.8 2.8L10 3',
  told: 'M1.5 3h9v6.5h-9zM1.5 3L6 6.5 10.5 3',
}

/**
 * Renders the icon of a severity level (tone). The icon is hidden from screen readers, because the
 * adjacent text has the same meaning.
 */
export function mark(tone: Tone): Tree {
  const props = {
    class: `mark ${colourOf(tone) ?? ''}`,
    viewBox: '0 0 12 12',
    'aria-hidden': 'true',
  }
  return h('svg', props, h('path', { d: shapes[tone] }))
}

/** Returns the CSS class for text with the given severity (tone). */
export function colourOf(tone: Tone): 'bad' | 'warn' | 'move' | undefined {
  if (tone === 'well' || tone === 'told') return undefined
  return tone === 'wait' ? 'warn' : tone
}

/** Returns the CSS class for a box with the given severity (tone). */
export function boxOf(tone: Tone): string | undefined {
  return colourOf(tone) && `is-${colourOf(tone)}`
}

/** Returns a sort key that puts the highest severity first. */
export function rankOf(tone: Tone): number {
  return Object.keys(shapes).indexOf(tone)
}
