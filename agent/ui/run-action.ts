// Runs the action of a panel in `agent ui`, and shows what the command writes.

import { askLines, Refused } from './client.ts'
import { paths, type RunLine, type RunRequest, wordsOf } from './protocol.ts'
import type { Panel } from './view.ts'

/** A roll-out of many tasks writes a line for each step of each. */
const outputLinesMax = 12

/**
 * `show` is given the panel as it changes. Once `closed` says that nobody looks, the wait is ended, but not before the
 * command has written something: only then is the change surely made.
 */
export async function runAction(
  panel: Panel,
  show: (panel: Panel) => void,
  closed: AbortSignal,
): Promise<void> {
  const stop = new AbortController()
  let output = ''
  const tell = (more: Partial<Panel> = {}): void => {
    if (!closed.aborted) show({ ...panel, output, ...more })
    else if (output !== '') stop.abort()
  }
  closed.addEventListener('abort', () => tell())
  tell()
  let why = 'agent ui has not told the end: look whether the change was made'
  try {
    const body: RunRequest = { words: wordsOf(panel.action) }
    for await (const line of askLines<RunLine>(paths.run, { body, signal: stop.signal })) {
      if (line.type === 'exit') return tell({ result: line.code === 0 ? 'done' : 'failed' })
      output = condensed(output + line.text)
      tell()
    }
  } catch (error) {
    if (error instanceof Refused) why = error.message
  }
  output += why
  tell({ result: 'failed' })
}

/** As a terminal would have it: a line of progress takes the place of the one before with the same head. */
export function condensed(output: string): string {
  const lines = new Map<string | number, string>()
  const all = output.split('\n')
  const unfinished = all.pop()
  all.forEach((line, index) => {
    const [, head, rest] =
      /^(overall progress|job progress|verify|\d+\/\d+|\w{12}): *(.*)/.exec(line) ?? []
    if (rest !== '') lines.set(head ?? index, line)
  })
  return [...[...lines.values()].slice(-outputLinesMax), unfinished].join('\n')
}
