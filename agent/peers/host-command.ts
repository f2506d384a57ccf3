// Runs a command of `agent node exec` on this machine (agent/base/host-frames.ts). Nothing here needs a
// container or writes to a disk, because the command may be the only way to free that disk.

import { once } from 'node:events'
import { constants } from 'node:os'
import { dirname } from 'node:path'
import { type Duplex, PassThrough, type Readable, type Writable } from 'node:stream'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import { encodeText } from '../../core/base/text.ts'
import { openPipe } from '../../net/linux/spawn.ts'
import { createTerminal, type Terminal } from '../../net/linux/terminal.ts'
import { closeFd } from '../../net/native/ffi.ts'
import { count, list, optional, struct, text } from '../../net/wire/check.ts'
import { startInSession } from '../base/child.ts'
import type { Clock } from '../base/clock.ts'
import { drained } from '../base/drained.ts'
import {
  encodeHostFrames,
  type HostFrameType,
  type HostStart,
  hostFrameBytesMax,
  readHostFrames,
} from '../base/host-frames.ts'
import { readPipe, writePipe } from '../base/sockets.ts'

export interface HostCommandOptions {
  /** The agent's API socket, which `agent` in the command uses. */
  readonly socketPath: string
  readonly clock: Pick<Clock, 'sleep'>
}

interface Running {
  readonly input: Writable
  readonly outputs: readonly (readonly [HostFrameType, Readable])[]
  readonly terminal: Terminal | undefined
  /** The exit status, as a shell reports it. */
  readonly status: Promise<number>
  readonly hangUp: () => void
}

const readStart = struct<HostStart>('start', {
  command: list(text(hostFrameBytesMax), hostFrameBytesMax),
  terminal: optional(
    struct('terminal', { name: text(200), rows: count(0, 65_535), columns: count(0, 65_535) }),
  ),
})

/**
 * The leader of a new session gets the first terminal that it opens as its controlling terminal. The
 * command must not inherit the agent's protection from the OOM killer.
 */
const prelude = `{ echo 0 >/proc/self/oom_score_adj; } 2>/dev/null
[ -z "$1" ] || exec <>"$1" >&0 2>&0
shift
cd 2>/dev/null
[ $# -gt 0 ] || set -- "$(command -v bash || echo sh)" -l
exec "$@"`

const systemPath = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin'
/** Background jobs keep a terminal open, so its output is over if none arrives for this long after the exit. */
const quietMs = 200
/** The status with which a shell reports a command that it cannot execute. */
const unstartedStatus = 126

/** Serves one client until its command has ended. */
export async function runHostCommand(client: Duplex, options: HostCommandOptions): Promise<void> {
  const send = async (type: HostFrameType, payload: Uint8Array): Promise<void> => {
    if (client.writable && !client.write(encodeHostFrames(type, payload))) await drained(client)
  }
  const frames = readHostFrames(client.iterator({ destroyOnReturn: false }))
  let status = unstartedStatus
  try {
    const first = await frames.next()
    if (first.value?.type !== 'start') throw new CodedError('bad-request', 'no command has arrived')
    const running = start(readStart(JSON.parse(first.value.payload.toString())), options)
    client.once('close', running.hangUp)
    void feed(running, frames).then(running.hangUp, running.hangUp)
    await Promise.all(running.outputs.map((each) => copy(running, each, { send, ...options })))
    status = await running.status
  } catch (error) {
    await send('errors', encodeText(`the command cannot be started: ${reasonOf(error)}\n`))
  }
  await send('exit', Uint8Array.of(status))
  client.end()
}

function start(
  { command, terminal: wanted }: HostStart,
  { socketPath }: HostCommandOptions,
): Running {
  const terminal = wanted && createTerminal()
  if (wanted) terminal?.resize(wanted)
  // Node's own pipes are sockets, which a program cannot reopen as /dev/stdin or /dev/stderr.
  const pipes = terminal ? undefined : ([openPipe(), openPipe(), openPipe()] as const)
  const theirs = pipes ? [pipes[0].read, pipes[1].write, pipes[2].write] : []
  const input = pipes ? writePipe(pipes[0].write) : (terminal?.stream ?? new PassThrough())
  const outputs: Running['outputs'] = pipes
    ? [
        ['output', readPipe(pipes[1].read)],
        ['errors', readPipe(pipes[2].read)],
      ]
    : [['output', input]]
  const close = (): void => {
    for (const each of [input, ...outputs.map(([, stream]) => stream)]) each.destroy()
  }
  const env = {
    PATH: `${systemPath}:${dirname(process.execPath)}`,
    HOME: '/root',
    USER: 'root',
    AGENT_HOST: `unix://${socketPath}`,
    TERM: wanted?.name,
  }
  try {
    const words = ['/bin/sh', '-c', prelude, 'sh', terminal?.path ?? '', ...command] as const
    const child = startInSession(words, { stdio: pipes ? theirs : 'ignore', env })
    const status = once(child, 'exit').then(
      ([code, signal]) => code ?? 128 + Reflect.get(constants.signals, signal),
    )
    status.catch(close)
    const hangUp = (): void => {
      close()
      const isRunning = child.exitCode === null && child.signalCode === null
      if (child.pid !== undefined && isRunning) process.kill(-child.pid, 'SIGHUP')
    }
    return { input, outputs, terminal, status, hangUp }
  } catch (error) {
    close()
    throw error
  } finally {
    for (const fd of theirs) closeFd(fd)
  }
}

/** Passes the client's frames to the command, until the client leaves. */
async function feed(
  { input, terminal }: Running,
  frames: ReturnType<typeof readHostFrames>,
): Promise<void> {
  for await (const { type, payload } of frames) {
    if (type === 'size' && payload.length === 4)
      terminal?.resize({ rows: payload.readUInt16BE(0), columns: payload.readUInt16BE(2) })
    if (type !== 'input' || !input.writable) continue
    if (payload.length === 0 && terminal === undefined) input.end()
    else if (!input.write(payload)) await drained(input)
  }
}

/** Sends one output of the command to the client, and resolves at its end. */
async function copy(
  { terminal, status }: Running,
  [type, stream]: Running['outputs'][number],
  to: Pick<HostCommandOptions, 'clock'> & {
    readonly send: (type: HostFrameType, payload: Uint8Array) => Promise<void>
  },
): Promise<void> {
  let [sentCount, isSending] = [0, false]
  const closeWhenQuiet = async (): Promise<void> => {
    for (let seen = -1; !stream.destroyed && (isSending || seen !== sentCount); ) {
      seen = sentCount
      await to.clock.sleep(quietMs)
    }
    stream.destroy()
  }
  if (terminal !== undefined) void status.then(closeWhenQuiet, () => undefined)
  stream.on('data', (bytes: Buffer) => {
    stream.pause()
    isSending = true
    void to.send(type, bytes).then(() => {
      sentCount++
      isSending = false
      stream.resume()
    })
  })
  await new Promise((resolve) => stream.once('close', resolve))
}
