// Lets ext4 turn read-only under running agents, as it does on a worn-out card.

import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { createDisk } from '../../chaos/disk.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 90_000
const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())

const [manager, worker] = await Promise.all(
  lab.hosts.map(async (host) => {
    const [image, state] = ['disk', 'state'].map((name) => join(host.directory, name))
    mkdirSync(state)
    await createDisk(image, '300M')
    await host.run(['mount', '-o', 'loop,errors=remount-ro', image, state])
    const agent = await startAgent(host)
    await importImage(agent, webImage('1.0', 'web'))
    return agent
  }),
)
await manager.mustCli('swarm', 'init')
await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
const create = (name: string, ...flags: string[]) =>
  manager.mustCli(
    'service',
    'create',
    '-q',
    '--no-resolve-image',
    '--update-monitor=1ms',
    `--name=${name}`,
    ...flags,
    'web:1.0',
  )
await create('one', '--constraint=node.hostname==n1', '--publish=8001:8080')
await create('two', '--constraint=node.hostname==n2', '--publish=8002:8080')

async function breakDisk({ host, stateDirectory }: Agent): Promise<void> {
  const script = 'echo test > /sys/fs/ext4/$(basename $(findmnt -no SOURCE "$0"))/trigger_fs_error'
  await host.run(['sh', '-ec', script, stateDirectory])
}

function awaitStatus(agent: Agent, pattern: RegExp): Promise<string> {
  let last = ''
  return waitFor({ what: String(pattern), timeoutMs, describe: () => last }, async () => {
    last = (await agent.cli('status')).stdout
    return pattern.test(last) && last
  })
}

/** Returns the page, which has the ID of the container. */
function fetchPage({ host }: Agent, port: number): Promise<string> {
  return waitFor({ what: `port ${port} on ${host.name}`, timeoutMs }, async () => {
    const { stdout } = await host.run(['curl', '-sm', '5', `http://${host.address}:${port}`])
    return stdout.includes('version') && stdout
  })
}

t.test('a worker with a read-only disk is reported, and gets no new tasks', async (t) => {
  await breakDisk(worker)
  const status = await awaitStatus(manager, /n2: the disk at \S+ is read-only/)
  t.notMatch(status, /full|free space/)
  await create('late', '--replicas=2')
  t.equal(await manager.mustCli('service', 'ps', '--format={{.Node}}', 'late'), 'n1\nn1')
})

t.test('a restarted worker serves its containers from a read-only disk', async (t) => {
  const page = await fetchPage(worker, 8002)
  await worker.stop()
  await worker.start()
  t.equal(await fetchPage(worker, 8002), page)
  t.equal(await fetchPage(manager, 8002), page)
  await awaitStatus(manager, /1 problem\n+n2: the disk/)
  t.notMatch(worker.log(), 'agent.failed')
})

t.test('a restarted manager serves its containers from a read-only disk', async (t) => {
  const page = await fetchPage(manager, 8001)
  await manager.mustCli('swarm', 'update', '--autolock=true')
  await breakDisk(manager)
  // This restart hands the unlock key over.
  await manager.mustCli('restart')
  t.equal(await fetchPage(manager, 8001), page)
  await manager.stop()
  await manager.start()
  t.equal(await fetchPage(manager, 8001), page)
  await awaitStatus(manager, /n1: the disk at \S+ is read-only/)
  t.notMatch(manager.log(), 'agent.failed')
})
