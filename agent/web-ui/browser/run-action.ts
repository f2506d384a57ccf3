// Asks `agent ui` to run the panel's action, and shows the command's output.

import { fetchLines, ResponseError } from './client.ts'
import { paths, type RunLine, type RunRequest, wordsOf } from './protocol.ts'
import type { Panel } from './view.ts'

/**
 * The number of output lines to keep. A rolling update prints a line for every step of every task.
 */
const outputLinesMax = 12

/**
 * Runs the action, and calls `show` whenever the panel changes. Aborting `closed` cancels the
 * request. The cancellation is delayed until the command has printed something, because before that
 * the command may not have submitted its change to the cluster.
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
  let why =
    'The connection closed before the command finished. Check whether the change was applied.'
  try {
    const body: RunRequest = { words: wordsOf(panel.action) }
    for await (const line of fetchLines<RunLine>(paths.run, { body, signal: stop.signal })) {
      if (line.type === 'exit') return tell({ result: line.code === 0 ? 'done' : 'failed' })
      output = condensed(output + line.text)
      tell()
    }
  } catch (error) {
    if (error instanceof ResponseError) why = error.message
  }
  output += why
  tell({ result: 'failed' })
}

/**
 * Condenses the output as a terminal would show it: a progress line replaces the earlier line with
 * the same prefix.
 */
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
