// Validates and runs the CLI commands that the web UI is allowed to request. They run in this
// process, as if the user had typed them.

import { CodedError } from '../../../core/base/error.ts'
import { redactWarning } from '../../../core/spec/released-warnings.ts'
import { runCliAt } from '../../cli/cli.ts'
import type { CliIo, CliOutput } from '../../cli/cli-io.ts'
import { writersOf } from '../../cli/output/terminal-text.ts'
import { type Action, type RunLine, wordsOf } from '../browser/protocol.ts'
import type { AgentConnection } from './agent-connection.ts'

/**
 * Matches the name or ID of a service or node. A matching string cannot be mistaken for a flag or
 * for several segments of a URL path.
 */
export const namePattern = /^[A-Za-z0-9][\w.-]{0,252}$/

/** Reports whether the text can be the name of a volume, or the path of a pinned directory. */
export function isVolumeName(text: string): boolean {
  return /^([A-Za-z0-9][\w.-]{0,254}|\/\P{Cc}{1,1024})$/u.test(text)
}

/** Returns the action whose command has exactly these arguments. Throws `bad-request` otherwise. */
export function parseAction(words: readonly string[]): Action {
  const [before = '', last = ''] = words.slice(-2)
  const found = actionsOn(before, last).find(
    (action) => JSON.stringify(wordsOf(action)) === JSON.stringify(words),
  )
  if (found !== undefined) return found
  throw new CodedError(
    'bad-request',
    'the web UI can only scale, restart and roll back services, stop, start, promote and roll back stacks, drain and activate nodes, and back up and verify volumes; run other commands in a terminal',
  )
}

/** Returns every action whose command line can end with these two arguments. */
function actionsOn(before: string, last: string): readonly Action[] {
  const [, service = '', replicas] = /^(.*)=(\d{1,9})$/.exec(last) ?? []
  if (namePattern.test(service)) return [{ type: 'scale', service, replicas: Number(replicas) }]
  const actions: Action[] = []
  if (namePattern.test(last)) {
    actions.push({ type: 'restart', service: last }, { type: 'rollback', service: last })
    actions.push({ type: 'drain', node: last }, { type: 'activate', node: last })
    for (const type of ['rollback-stack', 'stop', 'start'] as const)
      actions.push({ type, stack: last })
    if (namePattern.test(before)) actions.push({ type: 'restart', stack: before, service: last })
  }
  if (namePattern.test(before) && /^\d{1,9}$/.test(last))
    actions.push(
      { type: 'rollback-stack', stack: before, revision: Number(last) },
      { type: 'promote', stack: before, revision: Number(last) },
    )
  for (const type of isVolumeName(last) ? (['backup', 'verify'] as const) : []) {
    actions.push({ type, volume: last })
    if (namePattern.test(before)) actions.push({ type, volume: last, node: before })
  }
  return actions
}

export interface RunOptions {
  readonly io: CliIo
  readonly line: AgentConnection
  readonly send: (line: RunLine) => Promise<void>
  /** Aborting this signal interrupts the command, as Ctrl-C would. */
  readonly signal: AbortSignal
}

/**
 * Runs a command that `parseAction` has accepted, and sends its output and exit code to the browser.
 */
export async function runAction(words: readonly string[], options: RunOptions): Promise<void> {
  const { line, send, signal } = options
  let sent = Promise.resolve()
  const output: CliOutput = {
    ...writersOf((text) => {
      sent = send({ type: 'output', text: redactWarning(Buffer.from(text).toString()) })
    }),
    drained: () => sent,
    isTty: false,
    onResize: () => () => undefined,
  }
  const io: CliIo = {
    ...options.io,
    stdout: output,
    stderr: output,
    onInterrupt: (handler) => {
      if (signal.aborted) handler()
      signal.addEventListener('abort', handler)
      return () => signal.removeEventListener('abort', handler)
    },
  }
  await send({ type: 'exit', code: await runCliAt(line.connect, { argv: words, io }) })
}
