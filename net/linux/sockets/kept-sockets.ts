// Tracks the listening sockets that stay open while the agent restarts, and tells their owners when
// to accept clients. The state belongs to the process, like the descriptors, and only the main
// thread uses it.
//
//   inheritSockets --> waiting --startServing--> serving --stopServing--> stopping
//
// A process that inherits nothing is serving from the start. In the other two phases, new clients
// wait in the kernel's queues.
//
// A socket's name describes its purpose and its address. Other versions of the agent look sockets up
// by these names, so a name must change if, and only if, the socket's options change.

import { closeFd } from '../../native/ffi.ts'
import { copyDescriptor } from './socket.ts'

export interface NamedSocket {
  readonly name: string
  readonly fd: number
}

/** A component that serves clients on kept sockets. */
export interface SocketUser {
  /** Starts accepting clients. `hasBacklog` is true if clients may have queued up during a restart. */
  readonly start?: (hasBacklog: boolean) => void
  /** Stops accepting clients for good, and lets their requests finish. */
  readonly stop?: () => void
  /**
   * Closes the connections that may end now, and reports whether all requests have finished. It is
   * called repeatedly after `stop`, with the time since then.
   */
  readonly finish?: (elapsedMs: number) => boolean
}

let phase: 'waiting' | 'serving' | 'stopping' = 'serving'
let onChange: (() => void) | undefined
const users = new Set<SocketUser>()
/** The names of the sockets that are in use, by descriptor. */
const names = new Map<number, string>()
/** The descriptors of the previous process, by name. Users receive duplicates. */
const inherited = new Map<string, number>()

/**
 * Returns the previous process's socket with this name, or else the result of `open`. The caller
 * owns the descriptor, and must call `forgetSocket` before closing it.
 */
export function keepSocket(name: string, open: () => number): number {
  const found = inherited.get(name)
  const isFree = found !== undefined && ![...names.values()].includes(name)
  const fd = isFree ? copyDescriptor(found) : open()
  names.set(fd, name)
  if (phase === 'serving') closeInherited(name)
  onChange?.()
  return fd
}

/** Stops tracking a socket. It does nothing for other descriptors. */
export function forgetSocket(fd: number): void {
  if (names.delete(fd)) onChange?.()
}

/** Registers a user, and starts it if the process is serving. Returns a function that removes it. */
export function addSocketUser(user: SocketUser): () => void {
  users.add(user)
  if (phase === 'serving') user.start?.(false)
  return () => void users.delete(user)
}

export function servingPhase(): typeof phase {
  return phase
}

/** Takes ownership of the previous process's sockets. Call it before any socket is opened. */
export function inheritSockets(sockets: readonly NamedSocket[]): void {
  for (const { name, fd } of sockets) {
    closeInherited(name)
    inherited.set(name, fd)
  }
  if (sockets.length > 0) phase = 'waiting'
}

/** Lets all users accept clients. It does nothing unless the process is waiting. */
export function startServing(): void {
  if (phase !== 'waiting') return
  phase = 'serving'
  for (const name of names.values()) closeInherited(name)
  for (const user of [...users]) user.start?.(true)
  onChange?.()
}

/** Closes the inherited sockets that no user has asked for. */
export function closeUnclaimedSockets(): void {
  for (const name of [...inherited.keys()]) closeInherited(name)
  onChange?.()
}

/** Stops all users from accepting clients. */
export function stopServing(): void {
  phase = 'stopping'
  for (const user of [...users]) user.stop?.()
}

/** Calls `finish` on all users, and reports whether all have finished. */
export function finishServing(elapsedMs: number): boolean {
  return [...users].map((user) => user.finish?.(elapsedMs) ?? true).every((isDone) => isDone)
}

/** Lists the sockets that the next process should inherit. */
export function keptSockets(): readonly NamedSocket[] {
  const all = new Map(inherited)
  for (const [fd, name] of names) all.set(name, fd)
  return [...all].map(([name, fd]) => ({ name, fd }))
}

/** Sets the one function that is called when the phase or the list of sockets may have changed. */
export function watchKeptSockets(listener: (() => void) | undefined): void {
  onChange = listener
}

function closeInherited(name: string): void {
  const fd = inherited.get(name)
  if (fd !== undefined) closeFd(fd)
  inherited.delete(name)
}
