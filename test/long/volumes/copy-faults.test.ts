// Checks what happens when a copy cannot be made: a full disk, a pause that is too short, and a node
// that runs a released agent.

import t from 'tap'
import { n1, n2, n3, openCounterSite } from '../../e2e/volumes/counter-site.ts'
import { startAgent } from '../../support/agent.ts'
import { releasedCommand } from '../../support/released.ts'

const site = await openCounterSite(t)
const label = (name: string, ...labels: readonly string[]): Promise<string> => {
  const flags = labels.flatMap((each) => ['--label-add', `skep.volume.${each}`])
  return site.must(n1, 'service', 'update', '--detach', ...flags, name)
}

t.test('a copy whose disk is full is replaced by a copy on another node', async (t) => {
  const disk = `${site.lab.directory}/srv`
  const directory = `${disk}/data`
  await site.lab.host(n1).run(['mkdir', directory])
  await site.lab.host(n2).run(['mount', '-o', 'remount,size=1m', disk])
  const mount = `type=bind,source=${directory},target=/data`
  await site.startCounter('pinned', n1, '--mount', mount, '--label', 'skep.volume.pin=true')
  const sum = await site.inVolume(n1, directory, 'head -c 2M /dev/urandom >big; cksum big')
  await site.must(n1, 'node', 'update', '--availability', 'pause', 'n3')
  await label('pinned', 'copies=2', 'pause=10s')
  await site.awaitStatus(/cannot be copied from n1 to n2: .*free space on that disk/)
  await site.must(n1, 'node', 'update', '--availability', 'active', 'n3')
  await site.until('copy on n3', async () => {
    return (await site.inVolume(n3, directory, 'cksum big')) === sum
  })
  t.equal(await site.awaitCounting(n1, directory), 'n1')
  await site.must(n1, 'service', 'rm', 'pinned')
})

t.test('a pause that is too short is reported, and a move still succeeds', async (t) => {
  await site.startCounter('busy', n1, '--constraint', 'node.hostname!=n3')
  await label('busy', 'copies=2', 'interval=1s', 'pause=10s')
  await site.awaitCopy(n2, 'busy')
  // A pass over many files takes longer than the shortest limit.
  await site.inVolume(n1, 'busy', 'mkdir many; cd many; seq 3000 | xargs touch')
  await label('busy', 'pause=10ms')
  await site.awaitStatus(/busy cannot be copied from n1 to n2: .*skep\.volume\.pause/)
  await site.must(n1, 'volume', 'mv', 'busy', 'n2')
  t.equal(await site.awaitCounting(n2, 'busy'), 'n1 stopped n2')
  t.equal(await site.inVolume(n2, 'busy', 'ls many | wc -l'), '3000')
})

t.test('a released agent is refused as a destination, and stays in the cluster', async (t) => {
  await site.must(n3, 'swarm', 'leave')
  await site.must(n1, 'node', 'rm', '--force', 'n3')
  await site.agent(n3).stop()
  site.agent(n3).wipe()
  const command = await releasedCommand(`${site.lab.directory}/released`, '5ce05ce3')
  await startAgent(site.lab.host(n3), { command, startTimeoutMs: 120_000 })
  await site.must(n3, 'join', await site.must(n1, 'token', 'worker', '-q'))
  const awaitReady = (): Promise<unknown> =>
    site.awaitNodes((lines) => lines.filter(({ status }) => status === 'Ready').length === 3)
  await awaitReady()
  const { code, stderr } = await site.cli(n1, 'volume', 'mv', 'busy', 'n3')
  t.equal(code, 1)
  t.match(stderr, /the agent of n3 is too old/)
  await awaitReady()
})
