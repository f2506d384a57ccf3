// What a page may have done: five commands, run in this process as if they were typed.

import { CodedError } from '../../../core/base/error.ts'
import { type Action, type RunLine, wordsOf } from '../../ui/protocol.ts'
import { runCliAt } from '../cli.ts'
import type { CliIo, CliOutput } from '../cli-io.ts'
import type { AgentLine } from './agent-line.ts'

/** Of a service or node, or its id. It cannot be taken for a flag, nor for more than one part of a path. */
export const namePattern = /^[A-Za-z0-9][\w.-]{0,252}$/

/** The words, if they are those of an action, to the letter. Throws bad-request. */
export function checkWords(words: unknown): readonly string[] {
  const last: unknown = Array.isArray(words) ? words.at(-1) : undefined
  const found = actionsOn(typeof last === 'string' ? last : '')
    .map(wordsOf)
    .find((known) => JSON.stringify(known) === JSON.stringify(words))
  if (found !== undefined) return found
  throw new CodedError(
    'bad-request',
    'the page runs "service scale SERVICE=REPLICAS", "service update --force SERVICE", "service rollback SERVICE" and "node update --availability drain|active NODE", and nothing else: type other commands in a terminal',
  )
}

/** All actions that end in this word. */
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
  readonly line: AgentLine
  readonly send: (line: RunLine) => Promise<void>
  /** Is the command's Ctrl-C. */
  readonly signal: AbortSignal
}

/** Runs checked words, and sends what they write and how they end. */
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
