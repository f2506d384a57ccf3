// Tones, and the marks that go with them: no colour without a mark or a word.

import { h, type Tree } from './tree.ts'

/** `bad`: something that should run does not. `warn`, `wait`: that will come. `move`: it changes. The rest is grey. */
export type Tone = 'bad' | 'warn' | 'wait' | 'move' | 'well' | 'told'

const shapes: Readonly<Record<Tone, string>> = {
  bad: 'M2.5 2.5l7 7M9.5 2.5l-7 7',
  warn: 'M6 1.5L11 10.5H1zM6 5v2.2M6 9v.01',
  wait: 'M6 1.2a4.8 4.8 0 1 0 .01 0M6 3.5V6l1.8 1.2',
  move: 'M2 6h8M6.5 2.5L10 6l-3.5 3.5',
  well: 'M2 6.5l2.8 2.8L10 3',
  told: 'M1.5 3h9v6.5h-9zM1.5 3L6 6.5 10.5 3',
}

/** Screen readers pass it over: the words beside it say the same. */
export function mark(tone: Tone): Tree {
  const props = {
    class: `mark ${colourOf(tone) ?? ''}`,
    viewBox: '0 0 12 12',
    'aria-hidden': 'true',
  }
  return h('svg', props, h('path', { d: shapes[tone] }))
}

/** The class of text in that tone. */
export function colourOf(tone: Tone): 'bad' | 'warn' | 'move' | undefined {
  if (tone === 'well' || tone === 'told') return undefined
  return tone === 'wait' ? 'warn' : tone
}

/** The class of a box in that tone. */
export function boxOf(tone: Tone): string | undefined {
  return colourOf(tone) && `is-${colourOf(tone)}`
}

/** For sorting: the worst first. */
export function rankOf(tone: Tone): number {
  return Object.keys(shapes).indexOf(tone)
}
