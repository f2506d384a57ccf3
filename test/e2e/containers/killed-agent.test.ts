// Kills an agent without Docker at various moments while it creates, starts and removes containers
// and runs commands in them, and then cuts the machine's power. The next agent must know about
// every container, and nothing may be left on the machine at the end.

import { existsSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { openCgroups } from '../../../agent/containers/runtime/cgroup.ts'
import { startAgent } from '../../support/agent.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const killAfterMs = [0, 10, 20, 40, 60, 80, 120, 180, 250, 400]

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)

/**
 * Returns the kernel state that the agent changes on its host and that concurrent tests do not
 * affect.
 */
async function hostState(): Promise<string> {
  const script = `cat /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding
    grep . /proc/sys/net/ipv6/conf/{all,default,eth0}/accept_ra; nft list ruleset; ip rule; ip -6 rule
    ip route show table all | grep -v fe80; ls ${host.directory} | grep task; ip -o link | cut -d' ' -f2 | sort; grep -c ${host.directory}/ /proc/self/mounts`
  return (await host.run(['bash', '-c', script])).stdout
}

const hostBefore = await hostState()
const agent = await startAgent(host)
const archive = join(host.directory, 'shell.tar')
writeFileSync(archive, imageArchive(shellImage()))
const must = (...args: readonly string[]): Promise<string> =>
  mustDocker({ host: agent.url }, ...args)
await must('import', archive, 'shell:1')
const containers = join(agent.stateDirectory, 'runtime/containers')

/** Returns all resources that containers can leave behind on the host. */
async function traces(): Promise<Readonly<Record<string, readonly string[]>>> {
  const lines = async (...command: readonly string[]): Promise<readonly string[]> => {
    const { stdout } = await host.run(command)
    return stdout.split('\n').filter((line) => line !== '')
  }
  const mounts = await lines('cat', '/proc/self/mounts')
  const links = await lines('ip', '-o', 'link')
  const processes = await lines('ps', '-eo', 'args')
  return {
    mounts: mounts.filter((line) => line.includes(agent.stateDirectory)),
    links: links.filter((line) => line.includes('@')).map((line) => line.split(' ')[1] ?? ''),
    processes: processes.filter(
      (line) => /sleep 100[0-9]/.test(line) || line.includes('/launcher'),
    ),
    directories: readdirSync(containers),
    cgroups: ownCgroups(),
  }
}

const everyId: string[] = []
/**
 * Returns the cgroups of this test's containers. Other tests create cgroups in the same directory.
 */
function ownCgroups(): readonly string[] {
  const known = new Set(everyId)
  return openCgroups()
    .list()
    .filter((id) => known.has(id))
}

const remember = (): void => {
  for (const name of readdirSync(containers)) everyId.push(name.replace(/\.gone$/, ''))
}

/**
 * Removes all containers. It retries because some containers are removed automatically in the
 * meantime.
 */
async function removeAll(): Promise<void> {
  await waitFor({ what: 'removal of all containers', timeoutMs: 30_000 }, async () => {
    const ids = (await must('ps', '--all', '--quiet')).split('\n').filter((id) => id !== '')
    if (ids.length > 0) await docker({ host: agent.url }, 'rm', '--force', ...ids)
    return ids.length === 0
  })
}

const clean = { mounts: [], links: [], processes: [], directories: [], cgroups: [] }

async function awaitClean(): Promise<void> {
  let last: object = {}
  const what = { what: 'clean machine', timeoutMs: 30_000, describe: () => JSON.stringify(last) }
  const before = JSON.stringify({ ...clean, links: linksBefore })
  await waitFor(what, async () => {
    last = await traces()
    return JSON.stringify(last) === before
  })
}

const { links: linksBefore = [] } = await traces()

t.test('an agent that is killed at any moment leaves no untracked resources', async (t) => {
  for (const [round, afterMs] of killAfterMs.entries()) {
    const name = `old-${round}`
    await must('run', '-d', '--name', name, 'shell:1', 'sleep', '1000')
    const ask = (...args: readonly string[]) => docker({ host: agent.url }, ...args)
    const busy = Promise.all([
      ask('run', '-d', 'shell:1', 'sleep', '1001'),
      ask('run', '--rm', '-p', '80', 'shell:1', 'true'),
      ask('exec', name, 'sh', '-c', 'sleep 0.1; echo done'),
      round % 2 === 0 ? ask('rm', '--force', name) : ask('restart', '--time', '0', name),
    ])
    await sleep(afterMs)
    remember()
    await agent.kill()
    await busy
    remember()
    await agent.start()
    for (const line of (await must('ps', '--format', '{{.ID}}')).split('\n')) {
      if (line === '') continue
      const again = await ask('exec', line, 'true')
      // A short-lived container may have exited in the meantime.
      t.ok(again.code === 0 || /not running|No such/.test(again.stderr), again.stderr)
    }
    await removeAll()
  }
  await awaitClean()
})

t.test(
  'after a power loss during container creation, the agent recovers to a clean state',
  async () => {
    await must('run', '-d', '--restart', 'always', '--name', 'kept', 'shell:1', 'sleep', '1002')
    const busy = Array.from({ length: 4 }, () =>
      docker({ host: agent.url }, 'run', '-d', 'shell:1', 'sleep', '1003'),
    )
    await sleep(100)
    await host.powerOff()
    await Promise.all(busy)
    remember()
    await host.powerOn()
    await agent.start()
    const what = { what: 'restart of the container named kept', timeoutMs: 30_000 }
    await waitFor(what, async () => (await must('ps', '--format', '{{.Names}}')) === 'kept')
    await removeAll()
    await awaitClean()
  },
)

t.test('uninstalling a killed agent restores the original state of the host', async (t) => {
  await must('swarm', 'init')
  await must('network', 'create', '--driver', 'overlay', '--ipv6', 'six')
  const word = join(host.directory, 'word')
  writeFileSync(word, 'horse')
  await must('secret', 'create', 'word', word)
  const wishes = ['--network', 'six', '--publish', '8080:80', '--secret', 'word']
  const service = ['--name', 'last', '--update-monitor=1ms', ...wishes, 'shell:1']
  await must('service', 'create', '--quiet', ...service, 'sleep', '1009')
  t.match(await hostState(), /skep-forward[\s\S]*skep-ingress/)
  remember()
  t.equal(ownCgroups().length, 1)
  await agent.kill()
  // The cgroup of a container that another agent is starting has no process yet.
  const [cgroups, id] = [openCgroups(), `starting-${process.pid}`]
  const files = cgroups.make({ id, limits: {} })
  t.teardown(() => cgroups.remove(id))
  const where = ['--state-dir', agent.stateDirectory, '--socket', agent.socket]
  await agent.mustCli('uninstall', '--force', ...where)
  t.equal(await hostState(), hostBefore)
  t.same(ownCgroups(), [])
  t.ok(files.every(existsSync), "another agent's cgroup is kept")
})
