// Member table: a manager makes it from its log, and every node that has a newer one writes it down and
// passes it on to those whose session is with it.
//
//   log -> publish -> trust -> distribute: the disk, and attached sessions

import { present } from '../../core/base/assert.ts'
import { equal } from '../../core/base/equal.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import {
  isNewerTable,
  kindOfTableChange,
  type MemberTable,
  tableOf,
} from '../../core/dispatch/table.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import type { Applied } from '../../core/store/change.ts'
import { encodeTable, successionsOf, tableChange } from '../../net/secure/signed-table.ts'
import type { Clock } from '../base/clock.ts'
import type { Trust } from '../keys/trust.ts'
import { saveMembers } from '../storage/members.ts'
import type { Manager } from './manager.ts'
import { clusterOf } from './session-welcome.ts'

export interface MemberTablePublisherOptions {
  readonly stateDirectory: string
  readonly trust: Trust
  /** Of this node while it is a manager. */
  readonly manager: () => Pick<Manager, 'machine' | 'router'> | undefined
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
}

export interface MemberTablePublisher {
  /** What this manager's log says now. */
  readonly publish: () => void
  /** The same, if what was applied changes it. */
  readonly publishChanges: (applied: readonly Applied[]) => void
  /** Trust has another table. */
  readonly distribute: () => void
  readonly close: () => void
}

/** Changes that follow each other go to the members as one. */
const sendDelayMs = 100
/** For the largest tables: the leader waits longer than that for one who joined elsewhere. */
const publishDelayMsMax = 500
const rowsPerMs = 4
/** While workers join, between two tables, times the root of the rows: 25 ms for 10, 250 ms for 1,000. */
const publishPauseMsPerRoot = 8
/** The same between two changes that are sent: each costs every member a signature's check and a write. */
const sendPauseMsPerRow = 4
const sendPauseMsMax = 2_000

export function createMemberTablePublisher(
  options: MemberTablePublisherOptions,
): MemberTablePublisher {
  const { stateDirectory, trust, manager, clock, log } = options
  /** The table that those with a session here have, or an older one than they have. */
  let sent: MemberTable | undefined
  let sentAtMs = -Infinity
  let nextSend: { readonly atMs: number; readonly cancel: () => void } | undefined
  let cancelPublish: (() => void) | undefined
  let publishedAtMs = -Infinity
  /** While trust takes a table that has only more workers. */
  let isPublishingJoins = false

  const rowCount = (): number => trust.table()?.rows.length ?? 0
  const delayMs = (): number => Math.min(publishDelayMsMax, Math.floor(rowCount() / rowsPerMs))
  const publish = ({ isAnyRemoved } = { isAnyRemoved: false }): void => {
    cancelPublish?.()
    cancelPublish = undefined
    // Some have had the table with that node by their welcome: a change must name it.
    if (isAnyRemoved) send()
    const machine = manager()?.machine
    if (machine !== undefined) publishTable(machine, trust, { isAnyRemoved })
  }
  /** One who joins alone is a member at once; a table is not made and stored again for each of many. */
  const publishJoins = (): void => {
    if (cancelPublish !== undefined) return
    const pauseMs = Math.min(publishDelayMsMax, publishPauseMsPerRoot * Math.sqrt(rowCount()))
    const leftMs = publishedAtMs + pauseMs - clock.steadyMs()
    const now = (): void => {
      publishedAtMs = clock.steadyMs()
      isPublishingJoins = true
      publish()
      isPublishingJoins = false
    }
    if (leftMs <= 0) now()
    else cancelPublish = clock.after(leftMs, now)
  }
  /** To those whose session is with us: what has changed since the last time. */
  const send = (): void => {
    nextSend?.cancel()
    nextSend = undefined
    const [table, signed, before] = [trust.table(), trust.signedTable(), sent]
    sent = table
    if (table === undefined || signed === undefined || before === undefined) return
    if (table.index <= before.index) return
    sentAtMs = clock.steadyMs()
    manager()?.router.sendToAll('session.table', tableChange(before, { table, signed }))
  }
  /** Only what gives rights waits for the end of a pause, nothing that takes any away. */
  const sendSoon = (): void => {
    const nowMs = clock.steadyMs()
    const pauseMs = isPublishingJoins ? Math.min(sendPauseMsMax, sendPauseMsPerRow * rowCount()) : 0
    const atMs = Math.max(nowMs + sendDelayMs + 2 * delayMs(), sentAtMs + pauseMs)
    if (nextSend !== undefined && nextSend.atMs <= atMs) return
    nextSend?.cancel()
    nextSend = { atMs, cancel: clock.after(atMs - nowMs, send) }
  }
  return {
    publish: () => publish(),
    publishChanges: (applied) => {
      const news = kindOfTableChange(applied)
      if (news === 'other') publish({ isAnyRemoved: applied.some(isRemovedNode) })
      else if (news === 'workers') publishJoins()
    },
    distribute: () => {
      const signed = trust.signedTable()
      if (signed === undefined) return
      saveMembers(stateDirectory, signed).catch((error: unknown) => {
        log('error', 'members.not-stored', { error: reasonOf(error) })
      })
      // Who is removed has to get it before the connection ends.
      const isAnyRemoved = sent?.rows.some(({ id }) => trust.member(id) === undefined)
      if (isAnyRemoved === true) send()
      else sendSoon()
    },
    close: () => {
      nextSend?.cancel()
      cancelPublish?.()
    },
  }
}

/** The last one that was signed for a machine: those who join by one commit get the same. */
const lastSigned = new WeakMap<ManagerMachine, TableOfLog>()

export interface TableOfLog {
  readonly table: MemberTable
  readonly signed: Uint8Array
}

/** The signed table as of all that this manager has applied. Throws unavailable without a cluster. */
export function signTableOf(machine: ManagerMachine): TableOfLog {
  const last = lastSigned.get(machine)
  if (last?.table.index === machine.appliedIndex) return last
  const cluster = clusterOf(machine)
  const table = present(tableOf(machine.view, machine.appliedIndex), 'the table of a cluster')
  const made = { table, signed: encodeTable(table, cluster.key.privateKey, successionsOf(cluster)) }
  lastSigned.set(machine, made)
  return made
}

/** Gives the table of the log to our own trust, whose listeners pass it on. */
function publishTable(
  machine: ManagerMachine,
  trust: Trust,
  { isAnyRemoved }: { readonly isAnyRemoved: boolean },
): void {
  const cluster = machine.view.cluster()
  const table = tableOf(machine.view, machine.appliedIndex)
  if (cluster === undefined || table === undefined) return
  const known = trust.table()
  const [newest] = trust.clusterKeys()
  const isSigned = newest !== undefined && equal(newest, cluster.key.publicKey)
  if (known !== undefined) {
    // One that has come and gone since our last table is in none of ours, but its certificate is newer than that.
    const isSame = !isAnyRemoved && known.epoch === table.epoch && equal(known.rows, table.rows)
    if ((isSame && isSigned) || !isNewerTable(table, known)) return
  }
  trust.adopt(cluster)
  trust.takeMade(table, signTableOf(machine).signed)
}

function isRemovedNode({ before, after }: Applied): boolean {
  return before?.kind === 'node' && after === undefined
}
