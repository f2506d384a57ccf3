// Follows one volume with a copy through a drain, a lost leader, a failover and a forced move.

import t from 'tap'
import { n1, n2, n3, openCounterSite } from './counter-site.ts'

const site = await openCounterSite(t)
const ways = ['in', 'out'] as const
const lastNumber = async (place: number): Promise<number> =>
  Number.parseInt(await site.inVolume(place, 'db', 'tail -n 1 log'), 10)

/** Waits until the copy holds everything that the primary has written so far. */
async function awaitRound(primary: number, copy: number): Promise<number> {
  const written = await lastNumber(primary)
  await site.until('round', async () => (await lastNumber(copy)) >= written)
  return written
}

async function awaitSetAside(place: number): Promise<string> {
  const pattern = new RegExp(`(db_diverged\\S+) on ${site.lab.host(place).name} was set aside`)
  const [, name = ''] = await site.awaitStatus(pattern)
  // A node records the new volume before it moves the files, so that an interruption hides none of them.
  await site.until(
    `the files in ${name}`,
    async () => (await site.inVolume(place, name, 'ls')) !== '',
  )
  return name
}

t.test('a copy follows its volume, and cannot be removed', async (t) => {
  const labels = ['copies=2', 'interval=1s', 'pause=10s', 'failover=1s']
  const flags = labels.flatMap((label) => ['--label', `skep.volume.${label}`])
  await site.startCounter('db', n2, '--constraint', 'node.role==worker', ...flags)
  await site.awaitCopy(n3, 'db')
  await awaitRound(n2, n3)
  const { status } = await site.agent(n3).request({ method: 'DELETE', path: '/volumes/db' })
  t.equal(status, 409)
})

t.test('a drain moves the volume to its copy without losing a write', async (t) => {
  await site.must(n1, 'node', 'update', '--availability', 'drain', 'n2')
  t.equal(await site.awaitCounting(n3, 'db'), 'n2 stopped n3')
  await site.must(n1, 'node', 'update', '--availability', 'active', 'n2')
  await site.awaitCopy(n2, 'db')
})

t.test("a copy that was removed through Docker's own socket is made again", async () => {
  const [engine] = site.engines
  await site.until('removal', async () => {
    await engine?.request({ method: 'POST', path: '/containers/prune' })
    return (await engine?.request({ method: 'DELETE', path: '/volumes/db' }))?.status === 204
  })
  await awaitRound(n3, n2)
})

t.test('a failover starts from the copy, and the later writes are set aside', async (t) => {
  await site.awaitCopy(n2, 'db')
  const copied = await awaitRound(n3, n2)
  for (const way of ways) site.lab.host(n3).block(way)
  t.equal(await site.awaitCounting(n2, 'db'), 'n2 stopped n3 n2')
  const alone = await site.inVolume(n3, 'db', 'cat log')
  t.match(alone, /n3 stopped$/, 'the old task had stopped before the new one wrote')
  t.equal(await site.inVolume(n2, 'db', `sed -n ${copied}p log`), `${copied} n3`)
  t.match(await site.must(n1, 'service', 'ps', '--no-trunc', 'db'), /from a copy that was .* old/)
  for (const way of ways) site.lab.host(n3).unblock(way)
  t.equal(await site.inVolume(n3, await awaitSetAside(n3), 'cat log'), alone)
  await site.awaitCopy(n3, 'db')
  await awaitRound(n2, n3)
})

t.test('without the failover label, only a forced move starts from the copy', async (t) => {
  await site.must(n1, 'service', 'update', '--detach', '--label-rm', 'skep.volume.failover', 'db')
  await site.agent(n2).kill()
  await site.awaitNodes((lines) => lines.some(({ status }) => status === 'Down'))
  t.match((await site.cli(n1, 'volume', 'mv', 'db', 'n3')).stderr, /n2 has the data and is down/)
  t.match(await site.must(n1, 'volume', 'mv', '--force', 'db', 'n3'), /from a copy that was/)
  t.equal(await site.awaitCounting(n3, 'db'), 'n2 stopped n3 n2 n3')
  // The container on n2 has kept writing, because its agent was dead.
  await site.agent(n2).start()
  t.match(await site.inVolume(n2, await awaitSetAside(n2), 'tail -n 1 log'), /n2 stopped$/)
  await site.awaitCopy(n2, 'db')
})

t.test('rounds continue without managers, also after the agents have restarted', async (t) => {
  await site.agent(n1).stop()
  await Promise.all([n2, n3].map((place) => site.agent(place).restart()))
  await awaitRound(n3, n2)
  t.equal(await site.awaitCounting(n3, 'db'), 'n2 stopped n3 n2 n3')
})
