// Publishes the signed member table. A manager builds the table from its log. Every node that
// receives a newer table saves it. A manager also forwards the table to the nodes that have a
// session with that manager.
//
//   log -> publish -> trust -> distribute (to disk and to attached sessions)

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
  /** Returns this node's manager, or undefined if this node is not a manager. */
  readonly manager: () => Pick<Manager, 'machine' | 'router'> | undefined
  readonly clock: Pick<Clock, 'after' | 'steadyMs'>
  readonly log: Log
}

export interface MemberTablePublisher {
  /** Builds and publishes the table from this manager's current state. */
  readonly publish: () => void
  /** Publishes the table if the applied changes affect it. */
  readonly publishChanges: (applied: readonly Applied[]) => void
  /** Saves and forwards the table. Must be called when `trust` has a new table. */
  readonly distribute: () => void
  readonly close: () => void
}

/** Changes within this period are sent to the members as one message. */
const sendDelayMs = 100
/**
 * The maximum delay before a member table is published. Only the largest tables reach this limit.
 * The leader waits a limited time for a newly joined node to appear in the table, and this delay
 * must be shorter than that time.
 */
const publishDelayMsMax = 500
const rowsPerMs = 4
/**
 * While workers are joining, the member table is published with a pause between two versions. The
 * pause is this value multiplied by the square root of the row count: 25 ms for 10 rows, 250 ms for
 * 1,000.
 */
const publishPauseMsPerRoot = 8
/**
 * While workers are joining, the pause between two updates of the member table is this value
 * multiplied by the number of rows. The pause is needed because each update costs every member a
 * signature check and a disk write.
 */
const sendPauseMsPerRow = 4
const sendPauseMsMax = 2_000

export function createMemberTablePublisher(
  options: MemberTablePublisherOptions,
): MemberTablePublisher {
  const { stateDirectory, trust, manager, clock, log } = options
  /** The last table sent. Nodes with a session on this manager have this table or a newer one. */
  let sent: MemberTable | undefined
  let sentAtMs = -Infinity
  let nextSend: { readonly atMs: number; readonly cancel: () => void } | undefined
  let cancelPublish: (() => void) | undefined
  let publishedAtMs = -Infinity
  /**
   * True while a member table is being published that differs from the previous table only by new
   * workers.
   */
  let isPublishingJoins = false

  const rowCount = (): number => trust.table()?.rows.length ?? 0
  const delayMs = (): number => Math.min(publishDelayMsMax, Math.floor(rowCount() / rowsPerMs))
  const publish = ({ isAnyRemoved } = { isAnyRemoved: false }): void => {
    cancelPublish?.()
    cancelPublish = undefined
    // Send the pending changes first, so that the removal is sent as a separate change. Otherwise a
    // join and a removal of the same node would cancel out, and the removal would never be sent.
    // But other nodes may already know the removed node, because each node receives the member
    // table when its session opens.
    if (isAnyRemoved) send()
    const machine = manager()?.machine
    if (machine !== undefined) publishTable(machine, trust, { isAnyRemoved })
  }
  /**
   * Publishes a single join immediately, but batches many joins so that the table is not rebuilt
   * and saved for each one.
   */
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
  /**
   * Sends the member table's changes since the last call to all nodes that have a session with this
   * manager.
   */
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
  /**
   * Schedules `send`. While workers are joining, the table updates that add them are sent after a
   * longer pause. Changes that revoke a node's permissions never wait for that pause.
   */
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
        log('warn', 'members.not-stored', { error: reasonOf(error) })
      })
      // A removed node must receive the new table before its connection is closed.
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

/**
 * Caches the last signed member table of each manager state machine. Nodes that join in the same
 * commit then share one table.
 */
const lastSigned = new WeakMap<ManagerMachine, SignedTable>()

export interface SignedTable {
  readonly table: MemberTable
  readonly signed: Uint8Array
}

/**
 * Returns the signed member table, which reflects all log entries that this manager has applied.
 * Throws `unavailable` if the cluster state is not loaded.
 */
export function signTableOf(machine: ManagerMachine): SignedTable {
  const last = lastSigned.get(machine)
  if (last?.table.index === machine.appliedIndex) return last
  const cluster = clusterOf(machine)
  const table = present(tableOf(machine.view, machine.appliedIndex), 'the table of a cluster')
  const made = { table, signed: encodeTable(table, cluster.key.privateKey, successionsOf(cluster)) }
  lastSigned.set(machine, made)
  return made
}

/**
 * Passes the current member table to this node's `trust`. The listeners of `trust` then distribute
 * the table.
 */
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
    // A new member table is needed if a node has joined and has been removed again since the last
    // table, although the rows are unchanged. The last table is older than the node's certificate.
    // Peers could therefore assume that the node is a new member that the table does not list yet.
    const isSame = !isAnyRemoved && known.epoch === table.epoch && equal(known.rows, table.rows)
    if ((isSame && isSigned) || !isNewerTable(table, known)) return
  }
  trust.adopt(cluster)
  trust.takeMade(table, signTableOf(machine).signed)
}

function isRemovedNode({ before, after }: Applied): boolean {
  return before?.kind === 'node' && after === undefined
}
