// Runs three managers as separate processes, and stalls or fills their disks. A slow or full disk
// may cause at most one orderly change of leader.

import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync, statfsSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { type Answer, commandOf, recordClients, refusalOf } from '../../sim/object-client.ts'
import { type Act, findObjectAnomaly, type Seen } from '../../sim/objects.ts'
import { configCommand } from '../../support/manager-member.ts'
import {
  type MemberClient,
  type MemberProcess,
  type MemberStatus,
  startMembers,
} from '../../support/member-client.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 30_000
/**
 * With the usual timeout of half a second, a pause of the leader's process causes an ordinary
 * election. The tests that count elections or need one leader use a timeout that outlasts pauses.
 */
const steady = { tickMs: 100, electionTicks: 30 }
const electionMs = steady.tickMs * steady.electionTicks

function directoryOf(test: Test): string {
  const directory = mkdtempSync(`${tmpdir()}/skep-disk-`)
  test.teardown(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}

async function open(
  test: Test,
  root: string,
  timing: Partial<typeof steady> = {},
): Promise<MemberClient> {
  const client = await startMembers(root, timing)
  test.teardown(() => client.close())
  return client
}

function statuses(client: MemberClient): Promise<readonly MemberStatus[]> {
  return Promise.all(client.members.map((member) => client.status(member)))
}

function termOf(all: readonly MemberStatus[]): number {
  return Math.max(...all.map(({ term }) => term))
}

function countOf(all: readonly MemberStatus[], event: string): number {
  return all.flatMap(({ events }) => events).filter((each) => each === event).length
}

interface Writer {
  /** Waits until ten more writes have succeeded. */
  readonly progress: () => Promise<void>
  readonly stop: () => Promise<void>
}

/** Keeps writing configs through the current leader until `stop` is called. */
function writeAlways(client: MemberClient): Writer {
  let isStopped = false
  let written = 0
  const run = async (): Promise<void> => {
    let leader = await client.leader()
    for (let at = 0; !isStopped; at++) {
      try {
        await client.submit(leader, configCommand(`w${at}`))
        written++
      } catch {
        leader = await client.leader()
      }
    }
  }
  const running = run()
  return {
    progress: async () => {
      const wanted = written + 10
      await waitFor({ what: 'ten writes', timeoutMs }, () => written >= wanted)
    },
    stop: async () => {
      isStopped = true
      await running
    },
  }
}

/** Waits until all members have committed the same entries. */
async function untilAlike(client: MemberClient): Promise<readonly MemberStatus[]> {
  return waitFor({ what: 'members with the same committed entries', timeoutMs }, async () => {
    const all = await statuses(client)
    const [first] = all
    const isAlike = all.every((each) => {
      return each.commit === first?.commit && each.configs === first.configs
    })
    return isAlike ? all : undefined
  })
}

t.test('a follower whose disk stalls does not affect the cluster', async (t) => {
  const client = await open(t, directoryOf(t), steady)
  const leader = await client.leader()
  const follower = client.members.find((member) => member !== leader) as MemberProcess
  const before = await statuses(client)
  const writing = writeAlways(client)
  await client.request(follower, 'test.stall', 0)
  // The stall outlasts the follower's longest election timeout.
  await sleep(2 * electionMs)
  await writing.progress()
  await client.request(follower, 'test.resume', 0)
  await writing.stop()
  const after = await untilAlike(client)
  t.equal(termOf(after), termOf(before), 'the term is the same')
  t.equal(await client.leader(), leader)
  t.equal(countOf(after, 'raft.transfer-started'), 0)
})

t.test('a leader whose disk stalls transfers leadership exactly once', async (t) => {
  const client = await open(t, directoryOf(t), steady)
  const leader = await client.leader()
  const before = await statuses(client)
  const writing = writeAlways(client)
  await client.request(leader, 'test.stall', 0)
  await waitFor({ what: 'a new leader', timeoutMs }, async () => (await client.leader()) !== leader)
  // Writes resume before the disk recovers.
  await writing.progress()
  await client.request(leader, 'test.resume', 0)
  // Waits to confirm that the old leader does not reclaim leadership after its disk recovers.
  await sleep(2 * electionMs)
  await writing.stop()
  const after = await untilAlike(client)
  t.equal(countOf(after, 'raft.transfer-started'), 1, 'there was one transfer')
  t.equal(countOf(after, 'raft.transfer-failed'), 0)
  t.equal(termOf(after), termOf(before) + 1, 'the term increased by one')
  t.not(await client.leader(), leader)
  const campaigns = countOf(after, 'raft.campaign') - countOf(before, 'raft.campaign')
  t.equal(campaigns, 1, 'the only campaign was that of the transfer')
})

/** Mounts a separate 48 MB disk for each member, so that the disks can really fill up. */
function smallDisks(test: Test): string {
  const root = directoryOf(test)
  for (const number of [1, 2, 3]) {
    const path = `${root}/${number}`
    mkdirSync(path)
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=48m', 'tmpfs', path])
    test.teardown(() => execFileSync('umount', ['-l', path]))
  }
  return root
}

/**
 * Fills the member's disk completely. ENOSPC is ignored because the member may be writing
 * concurrently.
 */
function fill(root: string, { number }: MemberProcess): void {
  const path = `${root}/${number}`
  const { bavail, bsize } = statfsSync(path)
  try {
    writeFileSync(`${path}/ballast`, new Uint8Array(bavail * bsize))
  } catch (error) {
    if (codeOf(error) !== 'ENOSPC') throw error
  }
}

function makeRoom(root: string, { number }: MemberProcess): void {
  rmSync(`${root}/${number}/ballast`, { force: true })
}

t.test(
  'a leader whose disk is full transfers leadership, stays readable and recovers',
  async (t) => {
    const root = smallDisks(t)
    const client = await open(t, root, steady)
    const leader = await client.leader()
    const before = await statuses(client)
    fill(root, leader)
    let written = 0
    const write = async (): Promise<void> => {
      const to = await client.leader()
      try {
        await client.submit(to, configCommand(`f${written}`, new Uint8Array(200_000).fill(1)))
        written++
      } catch (error) {
        t.comment(`refused: ${error instanceof Error ? error.message : String(error)}`)
      }
    }
    // On a busy machine, the leader may change before the disk is full.
    await waitFor({ what: 'a full disk, and a new leader', timeoutMs }, async () => {
      await write()
      return (await client.status(leader)).isDiskFull && (await client.leader()) !== leader
    })
    for (let at = 0; at < 5; at++) await write()
    const full = await client.status(leader)
    t.ok(full.isDiskFull, "the old leader's disk is full")
    t.equal(full.role, 'follower')
    // The member accepts no entry that it cannot persist, but still serves the entries that it has.
    t.ok(full.configs > 0 && full.configs <= written, `it shows ${full.configs} of ${written}`)
    const next = await client.leader()
    t.equal(await client.request(next, 'test.read', 0), written)
    const after = await statuses(client)
    t.equal(termOf(after), termOf(before) + 1, 'the term increased by one')
    makeRoom(root, leader)
    await waitFor(
      { what: 'room', timeoutMs },
      async () => !(await client.status(leader)).isDiskFull,
    )
    await untilAlike(client)
    t.equal(await client.leader(), next, 'the recovered member does not disrupt the new leader')
    // The member has now persisted all entries. It restores them after a restart, and forms the
    // quorum for the next write.
    await leader.kill()
    const again = await client.start(leader.number)
    const third = client.members.find((member) => member !== again && member !== next)
    await third?.kill()
    await write()
    await waitFor({ what: 'all configs on the restarted member', timeoutMs }, async () => {
      return (await client.status(again)).configs === written
    })
  },
)

t.test('the leader still serves reads when all disks are full', async (t) => {
  const root = smallDisks(t)
  const client = await open(t, root, steady)
  await client.submit(await client.leader(), configCommand('before'))
  const data = new Uint8Array(200_000).fill(1)
  const asked: Promise<number>[] = []
  /**
   * Writes to the leader until the members' disks are full, including the space that their logs
   * have reserved. It writes at most 20 MB. Returns false if the leader has lost leadership, which
   * can happen on a busy machine.
   */
  const fillUp = async (
    members: readonly MemberProcess[],
    leader: MemberProcess,
  ): Promise<boolean> => {
    const most = asked.length + 100
    for (const member of members) fill(root, member)
    const what = `${members.length} full disks`
    const how = await waitFor({ what, timeoutMs, everyMs: 100 }, async () => {
      const all = await Promise.all(members.map((member) => client.status(member)))
      if ((await client.status(leader)).role !== 'leader') return 'deposed'
      if (all.every(({ isDiskFull }) => isDiskFull)) return 'full'
      for (let more = 0; more < 5 && asked.length < most; more++) {
        const command = configCommand(`x${asked.length}`, data)
        asked.push(
          client.submit(leader, command).then(
            () => 1,
            () => 0,
          ),
        )
      }
      return undefined
    })
    return how === 'full'
  }
  for (let attempt = 1; ; attempt++) {
    const leader = await client.leader()
    const others = client.members.filter((member) => member !== leader)
    // The followers' disks are filled first, so that no follower can take over and no write can
    // commit.
    if ((await fillUp(others, leader)) && (await fillUp([leader], leader))) break
    t.comment(`attempt ${attempt}: the leader changed before all disks were full`)
    if (attempt === 4) throw new Error('no leader stayed until all disks were full')
    for (const member of client.members) makeRoom(root, member)
    await untilAlike(client)
  }
  const reader = await client.leader()
  t.ok(Number(await client.request(reader, 'test.read', 0)) >= 1, 'reads still succeed')
  // The error reports either an attempted leadership transfer or the full disk.
  await t.rejects(client.submit(reader, configCommand('late', data)), {
    code: /^(disk-full|resource-exhausted)$/,
  })
  for (const member of client.members) makeRoom(root, member)
  const done = (await Promise.all(asked)).reduce<number>((sum, each) => sum + each, 0)
  t.comment(`${done} of ${asked.length} writes succeeded`)
  await waitFor({ what: 'a write', timeoutMs }, async () => {
    await client.submit(await client.leader(), configCommand('after'))
    return true
  })
  const all = await untilAlike(client)
  t.ok((all[0]?.configs ?? 0) >= done + 2, 'no acknowledged write is lost')
})

t.test(
  'responses and rejections stay consistent while leaders die and disks fill up',
  async (t) => {
    const root = smallDisks(t)
    const client = await open(t, root)
    let turn = 0
    /**
     * Sends each operation to the next member in turn. A member that is not the leader rejects the
     * operation.
     */
    const ask = async (name: string, act: Act): Promise<Answer> => {
      const member = client.members[turn++ % client.members.length] as MemberProcess
      if (member.isGone()) return 'untried'
      try {
        if (act.type !== 'read') {
          await client.submit(member, commandOf(name, act))
          return 'done'
        }
        const seen = (await client.request(member, 'test.config', name)) as Seen | null
        return { seen: seen ?? undefined }
      } catch (error) {
        if (!(error instanceof CodedError)) throw error
        return refusalOf(error) ?? (error.detail['isUntried'] === true ? 'untried' : undefined)
      }
    }
    const recording = recordClients(ask, 1)
    const data = new Uint8Array(200_000).fill(1)
    let written = 0
    /**
     * Fills the members' disks and writes until the members report that they are full. It then frees
     * the space again.
     */
    const fillUp = async (members: readonly MemberProcess[]): Promise<void> => {
      for (const member of members) fill(root, member)
      await waitFor({ what: 'full disks', timeoutMs }, async () => {
        const asked = client.submit(await client.leader(), configCommand(`big${written++}`, data))
        await Promise.race([asked.catch(() => undefined), sleep(100)])
        const found = await Promise.all(members.map((member) => client.status(member)))
        return found.every(({ isDiskFull }) => isDiskFull)
      })
      await sleep(500)
      for (const member of members) makeRoom(root, member)
    }
    await fillUp([await client.leader()])
    const leader = await client.leader()
    await leader.kill()
    const next = await client.leader()
    await client.start(leader.number)
    await fillUp(client.members.filter((member) => member !== next))
    const all = await recording.stop()
    t.comment(
      `${all.length} operations, ${all.filter(({ outcome }) => outcome === undefined).length} unknown`,
    )
    t.equal(findObjectAnomaly(all), undefined)
  },
)
