// Validates and runs the five CLI commands that the web UI is allowed to request. They run in this
// process, as if the user had typed them.

import { CodedError } from '../../../core/base/error.ts'
import { type Action, type RunLine, wordsOf } from '../../ui/protocol.ts'
import { runCliAt } from '../cli.ts'
import type { CliIo, CliOutput } from '../cli-io.ts'
import type { AgentConnection } from './agent-connection.ts'

/**
 * Matches the name or ID of a service or node. A matching string cannot be mistaken for a flag or
 * for several segments of a URL path.
 */
export const namePattern = /^[A-Za-z0-9][\w.-]{0,252}$/

/**
 * Returns the command's arguments if they exactly match an allowed action. Throws `bad-request`
 * otherwise.
 */
export function checkWords(words: unknown): readonly string[] {
  const last: unknown = Array.isArray(words) ? words.at(-1) : undefined
  const found = actionsOn(typeof last === 'string' ? last : '')
    .map(wordsOf)
    .find((known) => JSON.stringify(known) === JSON.stringify(words))
  if (found !== undefined) return found
  throw new CodedError(
    'bad-request',
    'the web UI can only run "service scale SERVICE=REPLICAS", "service update --force SERVICE", "service rollback SERVICE" and "node update --availability drain|active NODE"; run other commands in a terminal',
  )
}

/** Returns every action whose command line has `word` as its last argument. */
function actionsOn(word: string): readonly Action[] {
  const [, service = '', replicas] = /^(.*)=(\d{1,9})$/.exec(word) ?? []
  if (namePattern.test(service)) return [{ type: 'scale', service, replicas: Number(replicas) }]
  if (!namePattern.test(word)) return []
  return [
    ...(['restart', 'rollback'] as const).map((type) => ({ type, service: word })),
    ...(['drain', 'activate'] as const).map((type) => ({ type, node: word })),
  ]
}

export interface RunOptions {
  readonly io: CliIo
  readonly line: AgentConnection
  readonly send: (line: RunLine) => Promise<void>
  /** Aborting this signal interrupts the command, as Ctrl-C would. */
  readonly signal: AbortSignal
}

/**
 * Runs a command that `checkWords` has accepted, and sends its output and exit code to the browser.
 */
export async function runAction(words: readonly string[], options: RunOptions): Promise<void> {
  const { line, send, signal } = options
  let sent = Promise.resolve()
  const output: CliOutput = {
    write: (text) => {
      sent = send({ type: 'output', text: Buffer.from(text).toString() })
    },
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
