// Names the listening sockets of this process, so that they can be passed to another process without
// being closed. The state belongs to the process, like the descriptors.
//
// A socket's name describes its purpose and its address. Other versions of the agent look sockets up
// by these names, so a name must change if, and only if, the socket's options change.

import { closeFd } from '../../native/ffi.ts'
import { copyDescriptor } from './socket.ts'

export interface NamedSocket {
  readonly name: string
  readonly fd: number
}

/** The names of the sockets that are in use, by descriptor. */
const names = new Map<number, string>()
/** The sockets that wait for a user, by name. */
const inherited = new Map<string, number>()

/**
 * Returns the inherited socket with this name, or else the result of `open`. The caller owns the
 * descriptor, and must call `forgetSocket` before closing it.
 */
export function keepSocket(name: string, open: () => number): number {
  const fd = inherited.get(name) ?? open()
  inherited.delete(name)
  names.set(fd, name)
  return fd
}

/** Stops tracking a socket. It does nothing for other descriptors. */
export function forgetSocket(fd: number): void {
  names.delete(fd)
}

/** Takes ownership of sockets, which then wait for a call of `keepSocket` with their name. */
export function inheritSockets(sockets: readonly NamedSocket[]): void {
  for (const { name, fd } of sockets) {
    closeUnclaimedSockets([name])
    inherited.set(name, fd)
  }
}

/** Inherits duplicates of sockets that are in use, so that they survive their users. Returns their names. */
export function preserveSockets(fds: readonly number[] = [...names.keys()]): readonly string[] {
  return fds.flatMap((fd) => {
    const name = names.get(fd)
    if (name !== undefined) inheritSockets([{ name, fd: copyDescriptor(fd) }])
    return name ?? []
  })
}

export function unclaimedSockets(): readonly NamedSocket[] {
  return [...inherited].map(([name, fd]) => ({ name, fd }))
}

/** Closes the inherited sockets that no user has asked for, or only those with the given names. */
export function closeUnclaimedSockets(only: readonly string[] = [...inherited.keys()]): void {
  for (const name of only) {
    const fd = inherited.get(name)
    if (fd !== undefined) closeFd(fd)
    inherited.delete(name)
  }
}

/** Lists the sockets that the next process should inherit. */
export function keptSockets(): readonly NamedSocket[] {
  const all = new Map(inherited)
  for (const [fd, name] of names) all.set(name, fd)
  return [...all].map(([name, fd]) => ({ name, fd }))
}
