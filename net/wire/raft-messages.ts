// Validates incoming Raft messages and defines how each type is sent. Every field is checked before
// Raft sees it, because an invalid value from a faulty peer could fail one of Raft's assertions and
// crash this node. Votes and heartbeats are sent as urgent messages. If a message only reports a
// state, it replaces any older message of its kind that is still queued.

import type { NodeId } from '../../core/base/id.ts'
import type {
  Entry,
  Epoch,
  Incarnation,
  Incarnations,
  Membership,
  Message,
  Promises,
  Snapshot,
} from '../../core/raft/types.ts'
import {
  type Fields,
  readBytes,
  readCount,
  readFields,
  readFlag,
  readList,
  readOptional,
  readText,
  readWord,
} from './check.ts'
import { decode } from './codec.ts'
import { rememberEntries } from './entry-bytes.ts'
import type { SendOptions } from './send-queue.ts'
import { shareSpecsOfEntry } from './shared-specs.ts'

type Type = Message['type']
type Header = 'type' | 'term' | 'epoch' | 'incarnation'
type Body<T extends Type> = Omit<Extract<Message, { readonly type: T }>, Header>

const idCharactersMax = 64
const addressCharactersMax = 300
const listMax = 4_096
const chunkBytesMax = 4 * 1024 * 1024
const commitMayWaitMs = 5

/** The reader and the send options for each message type. */
const table: {
  readonly [T in Type]: {
    readonly read: (fields: Fields) => Body<T>
    readonly send: SendOptions
  }
} = {
  preVote: { read: (f) => ({ nextTerm: count(f, 'nextTerm'), ...lastOf(f) }), send: urgent() },
  preVoteReply: {
    read: (f) => ({ nextTerm: count(f, 'nextTerm'), isGranted: readFlag(f, 'isGranted') }),
    send: urgent(),
  },
  vote: { read: (f) => ({ ...lastOf(f), isTransfer: readFlag(f, 'isTransfer') }), send: urgent() },
  voteReply: { read: (f) => ({ isGranted: readFlag(f, 'isGranted') }), send: urgent() },
  append: {
    read: (f) => ({
      prevIndex: count(f, 'prevIndex'),
      prevTerm: count(f, 'prevTerm'),
      commit: count(f, 'commit'),
      entries: readEntries(f['entries']),
    }),
    send: { includes: 'raft.commit' },
  },
  appendReply: { read: (f) => ({ match: count(f, 'match') }), send: urgent() },
  appendRefusal: {
    read: (f) => ({
      prevIndex: count(f, 'prevIndex'),
      hintIndex: count(f, 'hintIndex'),
      hintTerm: count(f, 'hintTerm'),
    }),
    send: urgent(),
  },
  // It is safe to delay a commit message. The next append message also carries the commit index.
  // Clients that wait for a write are not affected, because they get their response from the
  // leader.
  commit: {
    read: (f) => ({ commit: count(f, 'commit') }),
    send: { replaces: 'raft.commit', mayWaitMs: commitMayWaitMs },
  },
  heartbeat: {
    read: (f) => ({
      commit: count(f, 'commit'),
      round: count(f, 'round'),
      sentAtTicks: count(f, 'sentAtTicks'),
      electionTicks: count(f, 'electionTicks'),
      promises: readPromises(f['promises']),
      // Older managers do not send this field, and expect a response to every heartbeat.
      isQuiet: readOptional(f, 'isQuiet', () => readFlag(f, 'isQuiet')) ?? false,
    }),
    send: urgent('raft.heartbeat'),
  },
  heartbeatReply: {
    read: (f) => ({
      round: count(f, 'round'),
      sentAtTicks: count(f, 'sentAtTicks'),
      lastIndex: count(f, 'lastIndex'),
    }),
    send: urgent('raft.heartbeatReply'),
  },
  snapshotChunk: {
    read: (f) => ({
      snapshotId: text(f, 'snapshotId'),
      snapshot: readOptional(f, 'snapshot', () => readSnapshot(f['snapshot'])),
      offset: count(f, 'offset'),
      sizeBytes: count(f, 'sizeBytes'),
      data: readBytes(f, 'data', { max: chunkBytesMax }),
    }),
    send: {},
  },
  snapshotChunkReply: {
    read: (f) => ({ snapshotId: text(f, 'snapshotId'), nextOffset: count(f, 'nextOffset') }),
    send: urgent(),
  },
  timeoutNow: { read: () => ({}), send: urgent() },
  termNotice: { read: () => ({}), send: urgent('raft.termNotice') },
  introduction: {
    read: (f) => ({ starts: readList(f, 'starts', { max: listMax, item: readIncarnation }) }),
    send: urgent(),
  },
  refused: {
    read: (f) => ({
      reason: readWord(f, 'reason', ['epoch', 'outdated', 'removed', 'unknown']),
      about: readIncarnation(f['about']),
      epochHere: readEpoch(f['epochHere']),
    }),
    send: urgent(),
  },
}

const types = Object.keys(table) as readonly Type[]

/** Validates a message from a peer. Throws `bad-request` with the name of the invalid field. */
export function readRaftMessage(value: unknown): Message {
  const fields = readFields(value, 'raft message')
  const type = readWord(fields, 'type', types)
  const header = {
    term: count(fields, 'term'),
    epoch: text(fields, 'epoch'),
    incarnation: readIncarnation(fields['incarnation']),
  }
  // The cast is needed because the compiler cannot tell that the table's reader matches `type`.
  return { type, ...header, ...table[type].read(fields) } as Message
}

/** Returns the send options for a message. */
export function raftSendOptions(message: Message): SendOptions {
  return table[message.type].send
}

function urgent(replaces?: string): SendOptions {
  return replaces === undefined ? { isUrgent: true } : { isUrgent: true, replaces }
}

function count(fields: Fields, name: string): number {
  return readCount(fields, name)
}

function text(fields: Fields, name: string): string {
  return readText(fields, name, idCharactersMax)
}

function lastOf(fields: Fields): { readonly lastIndex: number; readonly lastTerm: number } {
  return { lastIndex: count(fields, 'lastIndex'), lastTerm: count(fields, 'lastTerm') }
}

function readIncarnation(value: unknown): Incarnation {
  const fields = readFields(value, 'incarnation')
  return {
    counter: count(fields, 'counter'),
    nonce: count(fields, 'nonce'),
    foundTerm: count(fields, 'foundTerm'),
    foundIndex: count(fields, 'foundIndex'),
  }
}

function readPromises(value: unknown): Promises {
  const entries = Object.entries(readFields(value, 'promises')).slice(0, listMax)
  return Object.fromEntries(
    entries.map(([id, promise]) => {
      const fields = readFields(promise, 'promise')
      const counter = count(fields, 'counter')
      return [id, { counter, term: count(fields, 'term'), index: count(fields, 'index') }]
    }),
  )
}

function readIncarnations(value: unknown): Incarnations {
  const entries = Object.entries(readFields(value, 'incarnations')).slice(0, listMax)
  return Object.fromEntries(entries.map(([id, item]) => [id as NodeId, readIncarnation(item)]))
}

/** Reads an epoch. Throws `bad-request`. */
export function readEpoch(value: unknown): Epoch {
  const fields = readFields(value, 'epoch')
  const parent = readOptional(fields, 'parent', () => text(fields, 'parent'))
  return { counter: count(fields, 'counter'), id: text(fields, 'id'), parent }
}

function readMembership(value: unknown): Membership {
  const fields = readFields(value, 'membership')
  const members = readList(fields, 'members', {
    max: listMax,
    item: (member) => {
      const item = readFields(member, 'member')
      const address = readText(item, 'address', addressCharactersMax)
      return { id: text(item, 'id'), address, isVoter: readFlag(item, 'isVoter') }
    },
  })
  const removed = readList(fields, 'removed', {
    max: listMax,
    item: (id) => readText({ removed: id }, 'removed', idCharactersMax),
  })
  return { members, removed }
}

/** Reads a list of entries, which may be sent as one encoded byte string (entry-bytes.ts). */
function readEntries(value: unknown): readonly Entry[] {
  const isBytes = value instanceof Uint8Array
  const fields = { entries: isBytes ? decode(value) : value }
  const entries = readList(fields, 'entries', { max: listMax, item: readEntry })
  if (isBytes) rememberEntries(entries, value)
  return entries
}

/**
 * Reads one entry. The data of a normal entry is not checked here, because the code that applies
 * the entry validates it.
 */
function readEntry(value: unknown): Entry {
  const fields = readFields(value, 'entry')
  const request = readOptional(fields, 'request', () => readText(fields, 'request', 256))
  const type = readWord(fields, 'type', entryTypes)
  const entry = {
    type,
    index: count(fields, 'index'),
    term: count(fields, 'term'),
    sizeBytes: count(fields, 'sizeBytes'),
    data: dataReaders[type](fields['data']),
  }
  // The cast is needed because the compiler cannot tell that the data's reader matches `type`.
  return (request === undefined ? entry : { ...entry, request }) as Entry
}

const dataReaders = {
  normal: shareSpecsOfEntry,
  config: readMembership,
  noop: readIncarnations,
} as const
const entryTypes = Object.keys(dataReaders) as readonly Entry['type'][]

function readSnapshot(value: unknown): Snapshot {
  const fields = readFields(value, 'snapshot')
  const requests = readList(fields, 'requests', {
    max: listMax,
    item: (proposed) => {
      const item = readFields(proposed, 'request')
      const request = readText(item, 'request', 256)
      return { request, index: count(item, 'index'), term: count(item, 'term') }
    },
  })
  return {
    id: text(fields, 'id'),
    sizeBytes: count(fields, 'sizeBytes'),
    index: count(fields, 'index'),
    term: count(fields, 'term'),
    membership: readMembership(fields['membership']),
    membershipIndex: count(fields, 'membershipIndex'),
    epoch: readEpoch(fields['epoch']),
    seen: readIncarnations(fields['seen']),
    requests,
  }
}
