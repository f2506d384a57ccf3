// Decides which messages a member accepts. The sender must belong to the same epoch, must be in its
// newest incarnation, and must not have been removed.
//
// Whenever a member starts, it increments a durable counter and generates a random nonce. The
// counter and the nonce together identify an incarnation. Peers persist a member's newest
// incarnation before they act on the member's messages. A peer accepts a newer incarnation only if
// that incarnation lists the known incarnation among its predecessors. Otherwise the member's disk
// was wiped, restored from an image or copied, and the member must not vote because it may have
// lost earlier votes.
//
// A disk image that was taken during the known incarnation passes that check, but may lack entries
// that the member acknowledged later. The leader therefore broadcasts each member's promise, which
// is the term and log index that the member has acknowledged. A new incarnation must find at least
// that term and index on its disk.

import { appendNoop } from './leader.ts'
import {
  distrust,
  isMember,
  isPromiseBroken,
  isSameIncarnation,
  logEvent,
  membershipAt,
  mergeSeen,
  type RaftState,
  recordAcknowledged,
  send,
  stop,
} from './state.ts'
import type { MemberId, Message, Refused } from './types.ts'

/**
 * Reports whether the message may be handled now. If the result is false, this function has already
 * rejected, deferred or dropped the message.
 */
export function admit(state: RaftState, from: MemberId, message: Message): boolean {
  if (message.type === 'refused') {
    onRefused(state, from, message)
    return false
  }
  if (message.epoch !== state.epoch.id) {
    refuseSender(state, from, message, 'epoch')
    return false
  }
  if (!isMember(state, from) && isRemoved(state, from)) {
    refuseSender(state, from, message, 'removed')
    return false
  }
  if (!isKnownIncarnation(state, from, message)) return false
  const waiting = state.deferred.get(from)
  if (waiting === undefined) return true
  if (waiting.length < state.config.limits.deferredMax) waiting.push(message)
  return false
}

/**
 * Reports whether the message comes from the sender's recorded incarnation. An incarnation is one
 * run of a member, from startup until it stops.
 */
function isKnownIncarnation(state: RaftState, from: MemberId, message: Message): boolean {
  const { incarnation } = message
  const last = state.seen[from]
  if (last !== undefined && isSameIncarnation(last, incarnation)) return true
  recordAcknowledged(state, from)
  const known = state.seen[from]
  const before = state.seen
  if (known === undefined || isDescendant(state, from, message)) {
    mergeSeen(state, { [from]: incarnation })
    // The sender has restarted. Defer its message until this member has saved the sender's new
    // incarnation to disk.
    state.deferred.set(from, [message])
    state.out.introduced.push(from)
  } else if (message.incarnation.counter > known.counter && message.type !== 'introduction') {
    refuseSender(state, from, message, 'unknown')
  } else {
    // The sender's incarnation is not a continuation of the recorded incarnation. This means that
    // the sender's disk was copied, wiped or restored, so the sender is permanently rejected. The
    // exception is a message with a lower incarnation counter, which might just be an old message
    // that arrived late.
    if (incarnation.counter >= known.counter) distrust(state, from)
    refuseSender(state, from, message, 'outdated')
  }
  if (state.leader !== undefined && state.seen !== before) appendNoop(state)
  return false
}

/**
 * Reports whether the sender's new incarnation follows from the recorded one. The sender must list
 * the recorded incarnation among its earlier incarnations. Its disk must also still hold the term
 * and the entries that it had acknowledged.
 */
function isDescendant(state: RaftState, from: MemberId, message: Message): boolean {
  const known = state.seen[from]
  if (known === undefined || message.type !== 'introduction') return false
  const { incarnation, starts } = message
  const distance = incarnation.counter - known.counter
  const named = starts[distance - 1]
  if (named === undefined || !isSameIncarnation(named, known)) return false
  const later = [incarnation, ...starts.slice(0, distance - 1)]
  return !later.some((each) => isPromiseBroken(state.promises[from], each))
}

/** Sends a peer the list of this member's earlier incarnations (runs of the member). */
export function introduce(state: RaftState, to: MemberId): void {
  send(state, to, { type: 'introduction', starts: state.starts })
}

function isRemoved(state: RaftState, id: MemberId): boolean {
  return membershipAt(state, state.commit).membership.removed.includes(id)
}

function refuseSender(
  state: RaftState,
  to: MemberId,
  message: Message,
  reason: Refused['reason'],
): void {
  logEvent(state, 'raft.refused-sender', { from: to, reason })
  send(state, to, {
    type: 'refused',
    reason,
    about: message.incarnation,
    epochHere: state.epoch,
  })
}

/**
 * Handles a message in which a peer rejects this member. The reason is this member's epoch, its
 * incarnation, or its removal from the cluster.
 */
function onRefused(state: RaftState, from: MemberId, message: Refused): void {
  if (!isSameIncarnation(message.about, state.incarnation)) return
  if (message.reason === 'unknown') {
    introduce(state, from)
    return
  }
  if (message.reason === 'epoch') {
    const { epochHere } = message
    if (epochHere.parent !== state.epoch.id || state.isSupersededReported) return
    state.isSupersededReported = true
    state.out.stopReason = { type: 'superseded', epoch: epochHere }
    return
  }
  if (message.epoch === state.epoch.id) stop(state, { type: message.reason })
}
