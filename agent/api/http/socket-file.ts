// Manages the file of a unix socket: validates its path, removes a stale socket and sets the
// permissions.

import { unlink } from 'node:fs/promises'
import { CodedError } from '../../../core/base/error.ts'
import { lstatIfAny } from '../../base/async-files.ts'
import { isListening } from '../../base/sockets.ts'
import { chmodSync, chownSync, readFileSync } from '../../base/startup-files.ts'

/**
 * The maximum length of a socket path, which is the size of sun_path (see unix(7)) minus the
 * terminating NUL byte.
 */
const pathBytesMax = 107

/** Throws `invalid-argument` if the path is too long for a unix socket. */
export function checkPath(path: string): void {
  if (Buffer.byteLength(path) <= pathBytesMax) return
  throw new CodedError(
    'invalid-argument',
    `--socket ${path}: the path has ${Buffer.byteLength(path)} bytes, but a unix socket allows at most ${pathBytesMax} bytes`,
  )
}

/**
 * Removes a socket on which no process listens. Throws `conflict` if the socket is in use or the file
 * is not a socket.
 */
export async function removeStale(path: string, flag = 'socket'): Promise<void> {
  if (await isStale(path, flag)) await unlink(path)
}

/** Reports whether an unused socket is at the path. Throws like `removeStale`. */
export async function isStale(path: string, flag = 'socket'): Promise<boolean> {
  const stat = await lstatIfAny(path)
  if (stat === undefined) return false
  if (!stat.isSocket()) {
    throw new CodedError(
      'conflict',
      `${path} exists and is not a socket: choose another path with --${flag}, or move the file`,
    )
  }
  if (await isListening(path)) {
    throw new CodedError(
      'conflict',
      `another daemon is listening on ${path}: stop it, or use another --${flag}`,
    )
  }
  return true
}

/** Sets the mode to 0660, and sets the group to docker if that group exists. */
export function setSocketPermissions(path: string): void {
  const gid = groupId('docker')
  if (gid !== undefined) chownSync(path, 0, gid)
  chmodSync(path, 0o660)
}

/**
 * Looks up a group ID in /etc/group. Returns undefined if the group does not exist or this process
 * is not root.
 */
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
