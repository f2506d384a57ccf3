// The file of a unix socket: its path, what a dead daemon has left there, and who may open it.

import { chmodSync, chownSync, lstatSync, readFileSync, unlinkSync } from 'node:fs'
import { CodedError } from '../../../core/base/error.ts'
import { isListening } from '../../base/sockets.ts'

/** Bytes of sun_path (unix(7)), less the one that ends it. */
const pathBytesMax = 107

/** Throws invalid-argument. */
export function checkPath(path: string): void {
  if (Buffer.byteLength(path) <= pathBytesMax) return
  throw new CodedError(
    'invalid-argument',
    `--socket ${path}: a unix socket's path has at most ${pathBytesMax} bytes, this has ${Buffer.byteLength(path)}`,
  )
}

/** Removes a socket that nobody listens on. Throws conflict if somebody does, or it is no socket. */
export async function removeStale(path: string, flag = 'socket'): Promise<void> {
  const stat = lstatSync(path, { throwIfNoEntry: false })
  if (stat === undefined) return
  if (!stat.isSocket()) {
    throw new CodedError('conflict', `${path} exists and is no socket: remove it, or use --${flag}`)
  }
  if (await isListening(path)) {
    throw new CodedError(
      'conflict',
      `another daemon listens on ${path}: stop it, or use another --${flag}`,
    )
  }
  unlinkSync(path)
}

/** Mode 0660, group docker if this machine has it. */
export function giveToGroup(path: string): void {
  const gid = groupId('docker')
  if (gid !== undefined) chownSync(path, 0, gid)
  chmodSync(path, 0o660)
}

/** Number of a group in /etc/group; undefined if it is not there or we may not give to it. */
function groupId(name: string): number | undefined {
  if (process.getuid?.() !== 0) return undefined
  try {
    const line = readFileSync('/etc/group', 'utf8')
      .split('\n')
      .find((row) => row.startsWith(`${name}:`))
    const gid = Number(line?.split(':')[2])
    return line === undefined || !Number.isInteger(gid) ? undefined : gid
  } catch {
    return undefined
  }
}
