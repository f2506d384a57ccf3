// Passes an open file as an argument to the child processes of path-process.ts. Large contents travel
// this way, because a message is copied several times, and only a major collection frees the copies.

import { closeSync, fstatSync } from 'node:fs'
import { CodedError } from '../../core/base/error.ts'
import { receiveDescriptors, sendDescriptors } from '../../net/linux/sockets/descriptor-passing.ts'

export interface SharedFile {
  readonly fd: number
  /** A thread can be terminated while its request waits, and another file can then get its `fd`. */
  readonly fileId: string
}

export function shareFile(fd: number): SharedFile {
  const { dev, ino, birthtimeNs } = fstatSync(fd, { bigint: true })
  return { fd, fileId: `${dev} ${ino} ${birthtimeNs}` }
}

/** Sends the shared file among the arguments, if there is one. */
export function sendSharedFile(socket: number, args: readonly unknown[]): void {
  const file = args.find(isSharedFile)
  try {
    if (file !== undefined) sendDescriptors(socket, [file.fd])
  } catch {
    // The child reports that the file has not arrived.
  }
}

/** In the child, runs `work` with arguments whose shared file is open. Throws `unavailable`. */
export async function withSharedFile<T>(
  socket: number,
  args: readonly unknown[],
  work: (args: readonly unknown[]) => Promise<T>,
): Promise<T> {
  const sent = args.find(isSharedFile)
  if (sent === undefined) return await work(args)
  const [received] = receiveDescriptors(socket, 1).map(shareFile)
  try {
    if (received?.fileId === sent.fileId) return await work(args.with(args.indexOf(sent), received))
    throw new CodedError(
      'unavailable',
      `the process that accesses ${args[0]} did not receive its temporary file`,
    )
  } finally {
    if (received !== undefined) closeSync(received.fd)
  }
}

function isSharedFile(value: unknown): value is SharedFile {
  return typeof value === 'object' && value !== null && 'fileId' in value
}
