// Runs three managers with real logs over TCP on loopback. The tests cover elections, replication,
// snapshot transfer in chunks, and the loss of one manager.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import t, { type Test } from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { type Disk, realDisk } from '../../../agent/storage/disk.ts'
import { present } from '../../../core/base/assert.ts'
import { hasCode } from '../../../core/base/error.ts'
import type { Config } from '../../../core/object/secret.ts'
import { timingOf } from '../../../core/object/traffic-profile.ts'
import { makeClusterKeys } from '../../support/cluster-keys.ts'
import {
  configCommand,
  initCommand,
  joinCommand,
  leaderOf,
  type Member,
  type MemberOptions,
  startMember,
} from '../../support/manager-member.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 20_000
/**
 * An election timeout of 2 to 4 s, for tests in which a busy machine must not cause an election.
 */
const patientTicks = 20

interface Trio {
  readonly members: Member[]
  readonly start: (options: { number: number } & Partial<MemberOptions>) => Promise<Member>
}

/**
 * Starts three managers. The first creates the cluster and the others join it, as in production.
 */
async function openTrio(
  t: Test,
  more: Partial<MemberOptions> = {},
  raftSpec: { readonly snapshotInterval?: number } = {},
): Promise<Trio> {
  const cluster = makeClusterKeys()
  const root = mkdtempSync(`${tmpdir()}/skep-trio-`)
  const members: Member[] = []
  const all: Member[] = []
  t.teardown(async () => {
    await Promise.all(all.map((member) => member.stop()))
    rmSync(root, { recursive: true, force: true })
    for (const member of all) if (member.failure() !== undefined) throw member.failure()
  })
  const start: Trio['start'] = async (options) => {
    const directory = `${root}/${options.memberId ?? options.number}`
    const member = await startMember({ cluster, directory, ...more, ...options })
    all.push(member)
    return member
  }
  for (const number of [1, 2, 3]) members.push(await start({ number }))
  const [one, two, three] = members as [Member, Member, Member]
  await leaderOf([one])
  await one.host.submit(initCommand(one.address, raftSpec))
  await one.host.submit(joinCommand(2, two.address))
  await one.host.submit(joinCommand(3, three.address))
  await untilVoters(members, [one, two, three])
  return { members, start }
}

async function untilVoters(where: readonly Member[], wanted: readonly Member[]): Promise<void> {
  const ids = wanted.map((member) => member.memberId).sort()
  await waitFor({ what: `voters ${ids}`, timeoutMs, describe: () => describe(where) }, () =>
    where.every((member) => {
      const voters = member.raft.committedMembership.members.filter((each) => each.isVoter)
      return `${voters.map((each) => each.id).sort()}` === `${ids}`
    }),
  )
}

function describe(members: readonly Member[]): string {
  return members
    .map(({ memberId, raft, transport, events, peers }) => {
      const { role, term, commit } = raft
      const tail = events.slice(-12).join(' ')
      const heard = raft.followers.map(
        ({ id, state, heardTicksAgo }) => `${id} ${state} ${heardTicksAgo}`,
      )
      const up = peers.list().map(({ nodeId }) => Number(nodeId))
      return JSON.stringify({
        memberId,
        role,
        term,
        commit,
        heard,
        up,
        ...peers.counts(),
        ...transport.counts(),
        tail,
      })
    })
    .join('\n')
}

function configsOf(member: Member): readonly Config[] {
  return [...member.machine.view.all('config')].sort((a, b) => (a.id < b.id ? -1 : 1))
}

async function untilConfigs(members: readonly Member[], count: number): Promise<void> {
  await waitFor({ what: `${count} configs`, timeoutMs, describe: () => describe(members) }, () =>
    members.every((member) => member.machine.view.all('config').length === count),
  )
}

t.test(
  'three managers elect a leader, replicate entries and survive the loss of the leader',
  async (t) => {
    const { members } = await openTrio(t, { electionTicks: patientTicks })
    const leader = await leaderOf(members)
    const names = Array.from({ length: 50 }, (_, at) => `c${at}`)
    await Promise.all(names.map((name) => leader.host.submit(configCommand(name))))
    await untilConfigs(members, 50)
    const others = members.filter((member) => member !== leader)
    // Waits longer than any election timeout. No follower may start a campaign while it receives
    // heartbeats.
    await systemClock.sleep(2.5 * patientTicks * timingOf(undefined).tickMs)
    for (const { events } of others)
      t.notOk(events.includes('raft.pre-campaign'), 'no follower has started a campaign')
    await leader.stop()
    const next = await leaderOf(others)
    t.not(next, leader)
    await next.host.submit(configCommand('after'))
    await next.host.read()
    await untilConfigs(others, 51)
  },
)

/** A disk on which reading a snapshot chunk is slow. */
const slowReader: Disk = {
  ...realDisk,
  open: async (path, mode) => {
    const file = await realDisk.open(path, mode)
    if (mode !== 'read' || !path.includes('/snapshots/')) return file
    const read = async (position: number, count: number): Promise<Uint8Array> => {
      await systemClock.sleep(150)
      return file.read(position, count)
    }
    return { ...file, read }
  },
}

t.test('a member that was offline for a long time receives a snapshot in chunks', async (t) => {
  // Only a few appends can be queued for the offline member, so it will need the snapshot.
  const limits = { chunkBytesMax: 1_000, entriesKept: 5, inflightMessagesMax: 4 }
  const { members, start } = await openTrio(
    t,
    { limits, disk: slowReader, electionTicks: patientTicks },
    { snapshotInterval: 20 },
  )
  const leader = await leaderOf(members)
  const gone = members.find((member) => member !== leader) as Member
  const here = members.filter((member) => member !== gone)
  await gone.stop()
  let count = 0
  const write = (): Promise<unknown> =>
    leader.host.submit(configCommand(`c${++count}`, new Uint8Array(200).fill(1)))
  while (count < 60) await write()
  await waitFor(
    { what: "compaction of the offline member's missing entries", timeoutMs },
    async () => {
      await write()
      // The margin covers entries that are still queued in unsent messages.
      return leader.raft.firstIndex > gone.raft.lastIndex + 30
    },
  )
  const heardBefore = leader.roles.length
  const number = Number(gone.id)
  const back = await start({ number, start: 2, listen: gone.address })
  await untilConfigs([...here, back], count)
  t.ok(back.events.includes('snapshot.read'), 'the member read a snapshot')
  t.ok((leader.transport.counts()['piecesSent'] ?? 0) > 10, 'the snapshot was sent in chunks')
  t.same(configsOf(back), configsOf(leader))
  t.equal(leader.roles.length, heardBefore, 'the leader kept its role during the transfer')
  t.notOk(back.events.includes('raft.pre-campaign'), 'heartbeats were not delayed')
  // The installed snapshot is on the member's disk, so the member restarts from it.
  await back.stop()
  const again = await start({ number, start: 3, listen: gone.address })
  await untilConfigs([again], count)
  await write()
  await untilConfigs([...here, again], count)
})

t.test('a node whose disk was wiped rejoins as a new Raft member', async (t) => {
  const limits = { chunkBytesMax: 4_000, entriesKept: 5 }
  const { members, start } = await openTrio(
    t,
    { limits, electionTicks: patientTicks },
    { snapshotInterval: 20 },
  )
  const leader = await leaderOf(members)
  const gone = members.find((member) => member !== leader) as Member
  const here = members.filter((member) => member !== gone)
  for (let at = 0; at < 40; at++) await leader.host.submit(configCommand(`c${at}`))
  await gone.stop()
  // Retries on a version conflict, because the leader may be marking the node as down at the same
  // time.
  const setRole = (role: 'worker' | 'manager'): Promise<unknown> =>
    waitFor({ what: `role ${role}`, timeoutMs }, async () => {
      const node = present(leader.machine.view.get('node', gone.id), 'the node')
      const { id, version, spec } = node
      try {
        return await leader.host.submit({
          type: 'node.update',
          id,
          version,
          spec: { ...spec, role },
        })
      } catch (error) {
        if (hasCode(error, 'out-of-sequence')) return undefined
        throw error
      }
    })
  await setRole('worker')
  await untilVoters(here, here)
  // Once Raft has removed the member, its ID is retired. The node gets a new member ID when it is
  // promoted again.
  await waitFor({ what: 'retired member', timeoutMs: 20_000 }, () => {
    return leader.machine.view.get('node', gone.id)?.memberId === undefined
  })
  const memberId = `${gone.id}.2`
  const number = Number(gone.id)
  const back = await start({ number, start: 2, memberId })
  await setRole('manager')
  leader.host.dispatch({
    type: 'sessionOpened',
    nowMs: Date.now(),
    nodeId: gone.id,
    incarnation: 'x',
    isLocal: false,
    description: {
      hostname: 'n',
      platform: { architecture: 'x86_64', os: 'linux' },
      resources: { nanoCpus: 4e9, memoryBytes: 8 * 2 ** 30, generic: [] },
      engine: { version: '1', labels: {}, plugins: [] },
      runtime: 'docker',
      agentVersion: '1',
    },
    address: '127.0.0.1',
    reports: [],
    manager: {
      // The key of the earlier member is retired, so the node uses a new key.
      key: new Uint8Array(32).fill(2),
      address: `127.0.0.1:${back.address.port}`,
    },
  })
  await untilVoters([...here, back], [...here, back])
  await untilConfigs([back], 40)
  t.ok(back.events.includes('snapshot.read'))
})
