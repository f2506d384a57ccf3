// Tests that power failures and small disks are not charged to services, on nodes without Docker.

import { mkdirSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type Agent, startAgent } from '../../support/agent.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive, importImage, shellImage } from '../../support/images/images.ts'
import { tarOf } from '../../support/images/tar.ts'
import { type Host, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const megabyte = 2 ** 20
const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())

interface TaskJson {
  readonly ID: string
  readonly Spec: { readonly ContainerSpec: { readonly Image: string } }
  readonly Status: { readonly State: string; readonly Err?: string }
}

async function must(host: Host, ...command: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await host.run(command)
  if (code !== 0) throw new Error(`${command.join(' ')}: ${stderr}`)
  return stdout
}

async function tasksOf(agent: Agent, service: string): Promise<readonly TaskJson[]> {
  const filters = encodeURIComponent(JSON.stringify({ service: [service] }))
  return (await agent.json({ path: `/tasks?filters=${filters}` })) as readonly TaskJson[]
}

/** Waits for a task of the service that passes the test, and returns the task. */
function awaitTask(agent: Agent, service: string, fits: (task: TaskJson) => boolean) {
  const describe = (): Promise<string> => agent.mustCli('service', 'ps', '--no-trunc', service)
  return waitFor({ what: `a task of ${service}`, timeoutMs: 90_000, describe }, async () =>
    (await tasksOf(agent, service)).find(fits),
  )
}

const isRunning = ({ Status }: TaskJson): boolean => Status.State === 'running'
const words = (line: string): readonly string[] => line.split(' ')

/** Starts an agent whose state directory is on a disk of 64 MB. */
async function startOnSmallDisk(host: Host): Promise<Agent> {
  const state = join(host.directory, 'state')
  mkdirSync(state)
  await must(host, ...words('mount -t tmpfs -o size=64m tmpfs'), state)
  return await startAgent(host)
}

const manager = await startOnSmallDisk(lab.host(1))
const worker = await startOnSmallDisk(lab.host(2))
await must(manager.host, ...words('mount -o remount,size=96m'), manager.stateDirectory)
await manager.mustCli('swarm', 'init')
const token = await manager.mustCli(...words('swarm join-token --quiet worker'))
await worker.mustCli('swarm', 'join', '--token', token, `${manager.host.address}:2377`)
const onWorker = words('--constraint node.role==worker --stop-grace-period 0s --update-monitor 1ms')

const baseLayer = imageArchive(shellImage())

/** Pushes an image that has a layer of 10 MB of its own, and returns the image's name. */
async function push(version: number): Promise<string> {
  const name = `localhost/shop:${version}`
  const content = new Uint8Array(10 * megabyte).fill(version)
  const layers = [baseLayer, tarOf([{ path: 'data', content }])]
  const path = join(manager.host.directory, 'push.tar')
  writeFileSync(path, savedImage({ layers, names: [name], config: { Cmd: ['sleep', '1d'] } }))
  await manager.mustCli(...words('image push --quiet --input'), path)
  return name
}

const runs = (image: string) => (task: TaskJson) =>
  isRunning(task) && task.Spec.ContainerSpec.Image.split('@')[0] === image

t.test('versions that exceed the disks in total are pushed and deployed', async (t) => {
  await manager.mustCli(...words('service create --detach --name shop'), ...onWorker, await push(1))
  await awaitTask(manager, 'shop', runs('localhost/shop:1'))
  for (let version = 2; version <= 9; version++) {
    const image = await push(version)
    await manager.mustCli(...words('service update --detach shop --image'), image)
    await awaitTask(manager, 'shop', runs(image))
  }
  t.notMatch(worker.log(), 'task.operation-failed')
  for (const agent of [manager, worker]) {
    const tags = (await agent.mustCli(...words('image ls --format {{.Tag}}'))).split('\n')
    t.ok(tags.includes('8'), 'the image for a rollback is kept')
    t.notOk(tags.includes('1'), 'the oldest image was removed')
  }
})

t.test('an update reports a full disk, and continues once there is space', async (t) => {
  const image = await push(11)
  const ballast = join(worker.stateDirectory, 'ballast')
  const layersDirectory = join(worker.stateDirectory, 'runtime/images/layers')
  const describe = async (): Promise<string> =>
    `${await must(worker.host, 'du', '-d1', layersDirectory)}${worker.log().slice(-3_000)}`
  // Skep frees what it can, so the disk is filled until only two images are left.
  await waitFor(
    { what: 'a disk without removable data', timeoutMs: 30_000, describe },
    async () => {
      await worker.host.run(['sh', '-c', `cat /dev/zero >> ${ballast}`])
      const layers = await must(worker.host, 'ls', layersDirectory)
      return layers.trim().split('\n').length <= 3
    },
  )
  await worker.host.run(['sh', '-c', `cat /dev/zero >> ${ballast}; truncate -s -2M ${ballast}`])
  await manager.mustCli(...words('service update --detach shop --image'), image)
  const { Status } = await awaitTask(manager, 'shop', (task) => task.Status.State === 'rejected')
  t.match(Status.Err, `the disk of node ${worker.host.name} is full`)
  t.match((await manager.cli('status')).stdout, /shop\.1 cannot start: the disk of node/)
  await must(worker.host, 'rm', ballast)
  await awaitTask(manager, 'shop', runs(image))
})

t.test('the logs of finished tasks make room, and service logs says so', async (t) => {
  await manager.mustCli(
    ...words('service create --detach --name loud --mount type=volume,src=kept,dst=/kept'),
    ...[...onWorker, 'localhost/shop:11', 'sh', '-c'],
    'echo run >> /kept/runs; yes $(seq 200) | head -c 12000000; echo; cat /kept/runs | wc -l; sleep 1d',
  )
  const first = await awaitTask(manager, 'loud', isRunning)
  const logs = (): Promise<string> =>
    manager.cli(...words('service logs --raw --tail 1 loud')).then((all) => all.stdout + all.stderr)
  for (let run = 1; run <= 4; run++) {
    if (run > 1) await manager.mustCli(...words('service update --detach --force loud'))
    await waitFor(
      { what: `the last line of run ${run}`, timeoutMs: 60_000, describe: logs },
      async () => (await logs()).split('\n').includes(String(run)),
    )
  }
  await waitFor({ what: 'the notice in place of the oldest log', timeoutMs: 60_000 }, async () => {
    const { stderr } = await manager.cli('service', 'logs', '--tail', '1', first.ID)
    return stderr.includes('Skep removed the log of this finished task to free disk space')
  })
  t.match(await logs(), /^4$/m, 'the running task keeps its log, and the volume keeps its data')
})

t.test('power failures use up no restart attempts and do not pause an update', async (t) => {
  const host = lab.host(0)
  const agent = await startAgent(host)
  await agent.mustCli('swarm', 'init')
  await importImage(agent, shellImage())
  await agent.mustCli(...words('network create --driver overlay back'))
  await agent.mustCli(
    ...words('service create --detach --name web --network back --update-monitor 10m'),
    ...words('--restart-condition on-failure --restart-max-attempts 1 skep/shell:1'),
  )
  const first = await awaitTask(agent, 'web', isRunning)
  await agent.mustCli(...words('service update --detach --force web'))
  const seen = new Set([first.ID])
  const containers = join(agent.stateDirectory, 'runtime/containers')
  // The launcher's status file is not synced, so a power failure may lose it.
  for (const isStatusLost of [true, false, true]) {
    seen.add((await awaitTask(agent, 'web', (task) => isRunning(task) && !seen.has(task.ID))).ID)
    await host.powerOff()
    for (const id of isStatusLost ? readdirSync(containers) : []) {
      rmSync(join(containers, id, 'status'), { force: true })
    }
    await host.powerOn()
    await agent.start()
  }
  await awaitTask(agent, 'web', (task) => isRunning(task) && !seen.has(task.ID))
  t.notMatch(await agent.mustCli(...words('service ps --no-trunc web')), /EINVAL|bridge/)
  const state = await agent.mustCli(
    ...words('service inspect --format {{.UpdateStatus.State}} web'),
  )
  t.equal(state, 'updating')

  // After two crashes, the next task is prepared and then waits for its restart delay.
  await agent.mustCli(...words('service rm web'))
  await agent.mustCli(
    ...words('service create --detach --name late --network back --restart-delay 1h'),
    ...words('skep/shell:1 false'),
  )
  await awaitTask(
    agent,
    'late',
    ({ Status }) => Status.State === 'ready' && /1h/.test(Status.Err ?? ''),
  )
  await agent.mustCli(...words('service update --detach --network-rm back late'))
  await waitFor({ what: 'the removal of the bridge', timeoutMs: 30_000 }, async () => {
    return !/: sk-[a-z0-9]{8,}:/.test(await must(host, 'ip', 'link'))
  })
  t.notMatch(agent.log(), 'overlay.names-not-served')
})
