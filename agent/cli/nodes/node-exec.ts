// Implements `agent node exec`, which runs a command on a node's host (agent/base/host-frames.ts).

import { Writable } from 'node:stream'
import { encodeText } from '../../../core/base/text.ts'
import {
  encodeHostFrames,
  type HostStart,
  hostFrameBytesMax,
  readHostFrames,
} from '../../base/host-frames.ts'
import type { ApiClient } from '../api.ts'
import type { CliIo } from '../cli-io.ts'
import type { UpgradedConnection } from '../client/http-upgrade.ts'
import { type CommandContext, exitError } from '../command.ts'
import { explainOldAgent } from '../hosts/host-api.ts'

/** As with ssh, this status means that the result of the command is unknown. */
const lostStatus = 255

export async function execOnNode({ api, args, flags, io }: CommandContext): Promise<number> {
  const [name = '', ...words] = args
  const command = words[0] === '--' ? words.slice(1) : words
  const isInput = flags.isOn('interactive') || !flags.isSet('interactive')
  const isWanted = flags.isSet('tty')
    ? flags.isOn('tty')
    : isInput && io.stdin.isTty && io.stdout.isTty
  const isTerminal = isWanted && !flags.isOn('no-tty')
  if (isTerminal && isInput && !io.stdin.isTty) throw exitError('the input device is not a TTY', 1)
  const terminal = { name: io.env['TERM'] ?? 'xterm', ...sizeOf(io) }
  const start = encodeText(
    JSON.stringify({ command, ...(isTerminal && { terminal }) } satisfies HostStart),
  )
  if (start.length > hostFrameBytesMax) {
    const text = `the command has ${start.length} bytes, and the limit is ${hostFrameBytesMax}: pass a longer script as input`
    throw exitError(text, 1)
  }
  const node = await findHost(api, name)
  const connection = await api.upgrade(node.path)
  connection.socket.on('error', () => undefined).write(encodeHostFrames('start', start))
  const status = await converse(io, connection, { isInput, isTerminal })
  if (status !== undefined) return status
  throw exitError(
    `the connection to ${node.name} was lost before the command had ended`,
    lostStatus,
  )
}

/** Resolves a node's name without a leader, and checks that this client may reach its host. */
export async function findHost(
  api: ApiClient,
  given: string,
  query = '',
): Promise<{ readonly name: string; readonly path: string; readonly isDown: boolean }> {
  const pathOf = (node: string): string => `/skep/nodes/${encodeURIComponent(node)}/host${query}`
  const found = api.post<{ ID: string; Name: string; State?: string }>(pathOf(given))
  const { ID, Name, State } = await explainOldAgent(found, 'access to the hosts of nodes')
  return { name: Name, path: pathOf(ID), isDown: State === 'down' }
}

/** Returns the command's exit status, or undefined if the connection has ended without one. */
async function converse(
  io: CliIo,
  { socket, head }: UpgradedConnection,
  { isInput, isTerminal }: { readonly isInput: boolean; readonly isTerminal: boolean },
): Promise<number | undefined> {
  const input = new Writable({
    write: (bytes: Buffer, _encoding, done) =>
      bytes.length === 0
        ? done()
        : void socket.write(encodeHostFrames('input', bytes), () => done()),
    final: (done) => void socket.write(encodeHostFrames('input', new Uint8Array(0)), () => done()),
  })
  const restore = isTerminal && isInput ? await io.stdin.setRaw() : () => undefined
  const stopReading = isInput ? io.stdin.pipe(input) : void input.end()
  const stopResizing = io.stdout.onResize(() => {
    const [{ rows, columns }, size] = [sizeOf(io), Buffer.alloc(4)]
    size.writeUInt16BE(columns, size.writeUInt16BE(rows))
    socket.write(encodeHostFrames('size', size))
  })
  try {
    socket.unshift(head)
    for await (const { type, payload } of readHostFrames(socket)) {
      if (type === 'exit') return payload[0]
      const output = type === 'output' ? io.stdout : type === 'errors' ? io.stderr : undefined
      output?.writeVerbatim(payload)
      await output?.drained()
    }
  } catch (error) {
    if (!socket.destroyed) throw error
  } finally {
    stopResizing()
    stopReading?.()
    restore()
    socket.destroy()
  }
  return undefined
}

function sizeOf({ stdout }: CliIo): { readonly rows: number; readonly columns: number } {
  return { rows: stdout.rows || 24, columns: stdout.columns || 80 }
}
