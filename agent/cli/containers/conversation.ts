// Conversation with a process in a container: what exec, run and start do once the daemon has agreed.
//
//   keys --> stdin ==upgraded HTTP==> process        with a terminal one stream comes back, else frames
//   sizes -> POST .../resize

import { CodedError } from '../../../core/base/error.ts'
import { FrameDecoder } from '../../base/log-frames.ts'
import type { CliIo, CliOutput } from '../cli-io.ts'
import type { Conversation } from '../client/http-upgrade.ts'
import { type CommandContext, exitError } from '../command.ts'
import { parseDetachKeys, withDetachKeys } from '../flags/detach-keys.ts'

export interface ConversationForm {
  readonly isTerminal: boolean
  /** Our input is the process's. */
  readonly isInput: boolean
  readonly detachKeys: readonly number[]
}

/** How these flags talk with a process. Throws if a terminal is wanted and we have none. */
export function conversationForm(
  { flags, io }: Pick<CommandContext, 'flags' | 'io'>,
  form: Omit<ConversationForm, 'detachKeys'>,
): ConversationForm {
  const { isTerminal, isInput } = form
  if (isTerminal && isInput && !io.stdin.isTty) throw exitError('the input device is not a TTY', 1)
  return { ...form, detachKeys: parseDetachKeys(flags.text('detach-keys')) }
}

/**
 * Keeps the process's terminal as large as ours, until the returned function is called. One that runs already shows
 * again what it has on its screen: that takes a change of the size.
 */
export async function forwardSize(
  { api, io }: CommandContext,
  path: string,
  { isRunning = false }: { readonly isRunning?: boolean } = {},
): Promise<() => void> {
  const sendSize = async (more = 0): Promise<void> => {
    const { columns, rows } = io.stdout
    if (columns === undefined || rows === undefined) return
    const query = { h: String(rows + more), w: String(columns + more) }
    // One size that is not taken is no reason to end.
    await api.post(`${path}/resize`, { query }).catch(() => undefined)
  }
  if (isRunning) await sendSize(1)
  void sendSize()
  return io.stdout.onResize(() => void sendSize())
}

/** Copies both directions until the process's output ends; true if it was left running. */
export async function converse(
  io: CliIo,
  { socket, head }: Conversation,
  { isTerminal, isInput, detachKeys }: ConversationForm,
): Promise<boolean> {
  // A process may end before it has read all its input: only its output counts.
  socket.on('error', () => undefined)
  const restore = isTerminal && isInput ? await io.stdin.setRaw() : () => undefined
  let isDetached = false
  const detachable = withDetachKeys(detachKeys, () => {
    isDetached = true
    socket.destroy()
  })
  if (isTerminal) detachable.pipe(socket)
  const stopReading = isInput ? io.stdin.pipe(isTerminal ? detachable : socket) : () => undefined
  if (!isInput) socket.end()
  try {
    socket.unshift(head)
    await (isTerminal ? copyBytes(socket, io.stdout) : copyFrames(socket, io))
  } catch (error) {
    if (error instanceof CodedError) throw error
    if (!isDetached)
      throw new CodedError('unavailable', `the connection to the command broke: ${error}`)
  } finally {
    stopReading()
    restore()
    socket.destroy()
  }
  return isDetached
}

/** Writes what comes, no faster than it is read. */
export async function copyBytes(
  source: AsyncIterable<Uint8Array>,
  output: CliOutput,
): Promise<void> {
  for await (const bytes of source) {
    output.write(bytes)
    await output.drained()
  }
}

/** The same with frames of stdout and stderr. */
export async function copyFrames(source: AsyncIterable<Uint8Array>, io: CliIo): Promise<void> {
  for await (const { isError, bytes } of readFrames(source)) {
    const output = isError ? io.stderr : io.stdout
    output.write(bytes)
    await output.drained()
  }
}

/** A piece of one of the two streams. */
export interface LogFrame {
  readonly isError: boolean
  readonly bytes: Uint8Array
}

/** Cuts a multiplexed stream into frames. Throws an error on the system stream. */
export async function* readFrames(body: AsyncIterable<Uint8Array>): AsyncGenerator<LogFrame> {
  const decoder = new FrameDecoder()
  for await (const chunk of body) {
    for (const { stream, bytes } of decoder.push(chunk)) {
      if (stream === 'system') {
        const text = Buffer.from(bytes).toString().trim()
        throw new CodedError('engine', `error from daemon in stream: ${text}`)
      }
      yield { isError: stream === 'stderr', bytes }
    }
  }
}
