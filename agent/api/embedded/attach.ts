// Attach: a client's terminal on a container. Output is read from the container's log as it grows, so that
// no client takes it from another; input goes to the container's terminal, or into a pipe that it gets at
// its start.
//
//   run -it:  create - attach - start     the attach waits for the start, and is there for the first output

import type { Socket } from 'node:net'
import { encodeFrame } from '../../base/log-frames.ts'
import type { ContainerEvent } from '../../containers/runtime/containers.ts'
import { holdLog } from '../../containers/runtime/log-reader.ts'
import { isOn, param } from '../http/request-context.ts'
import { presentContainer } from './container-find.ts'
import { nextEvent } from './next-event.ts'
import { type RawStream, takeOver } from './raw-stream.ts'
import type { EngineRequestContext } from './request-context.ts'

/** POST /containers/{id}/attach */
export async function attachContainer(call: EngineRequestContext): Promise<void> {
  const { attachments } = call.parts
  const { config, state } = presentContainer(call, param(call))
  const isStarted = state.status === 'running'
  const hasInput = isOn(call, 'stdin') && config.hasInput
  const pipe = hasInput && !config.isTty && !isStarted ? attachments.hold(config.id) : undefined
  // Before the answer: the client starts the container then, and it may write much at once.
  const directory = call.parts.runtime.containers.directoryOf(config.id)
  const releaseLog = isStarted ? () => undefined : holdLog(directory)
  const stream = takeOver(call, { isFramed: !config.isTty })
  if (pipe !== undefined) pipeInput(stream, pipe)
  const attached = { stream, id: config.id, isStarted, hasInput, releaseLog }
  const reading = copyOutput(call, attached).finally(releaseLog)
  // One that is removed at its end waits until its last output was read.
  attachments.read(config.id, reading)
  await reading.finally(stream.end)
}

async function copyOutput(
  call: EngineRequestContext,
  attached: {
    readonly stream: RawStream
    readonly id: string
    readonly isStarted: boolean
    readonly hasInput: boolean
    /** Lets the log be rotated again: it is being read. */
    readonly releaseLog: () => void
  },
): Promise<void> {
  const { containers } = call.parts.runtime
  const { stream, id, isStarted, hasInput, releaseLog } = attached
  const follow = isOn(call, 'stream')
  if (!isStarted && follow) {
    // Until it runs, or has run, or is gone.
    const isMeant = ({ type, container }: ContainerEvent): boolean =>
      container.config.id === id && type !== 'created' && type !== 'changed'
    await nextEvent(containers, isMeant, stream.signal)
  }
  const found = containers.find(id)
  if (found === undefined || stream.signal.aborted) return
  const { config, state } = found
  if (hasInput && config.isTty && state.status === 'running') {
    pipeTerminalInput(stream, containers.terminal(id).stream)
  }
  const entries = containers.logs(
    id,
    {
      stdout: isOn(call, 'stdout'),
      stderr: isOn(call, 'stderr'),
      isRaw: true,
      follow,
      // Earlier output is for those alone who ask for the log.
      ...(isStarted && !isOn(call, 'logs') ? { tail: 0 } : {}),
      ...(isStarted ? {} : { sinceMs: state.startedAtMs ?? 0, heldUntil: releaseLog }),
    },
    stream.signal,
  )
  for await (const { stream: name, data } of entries) {
    await stream.write(config.isTty ? data : encodeFrame(name, data))
  }
}

/** The end of the client's input is the pipe's. */
function pipeInput({ input }: RawStream, pipe: Socket): void {
  pipe.on('error', () => pipe.destroy())
  if (input === undefined) pipe.end()
  else input.pipe(pipe)
}

/** Ctrl-P, Ctrl-Q: the client leaves, and the container stays. */
const detachKeys = Buffer.of(16, 17)

/** What the client types goes to the terminal. */
export function pipeTerminalInput({ input, end }: RawStream, terminal: Socket): void {
  let last = 0
  input?.on('data', (bytes: Buffer) => {
    const isLeaving = bytes.includes(detachKeys) || (last === 16 && bytes[0] === 17)
    last = bytes.at(-1) ?? 0
    if (isLeaving) end()
    else if (!terminal.destroyed) terminal.write(bytes)
  })
  input?.on('close', () => terminal.destroy())
}
