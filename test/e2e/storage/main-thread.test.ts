// Traces the system calls of the daemons' main threads while an operator uses the cluster, on both
// runtimes. This finds the disk access that tidy cannot see, such as calls through the C library.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { type Agent, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 120_000
const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(1))
const [manager, worker] = [await startAgent(lab.host(0)), await startAgent(lab.host(1), { engine })]
await manager.mustCli('swarm', 'init')
await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))

/** Starts strace on the main thread. The result stops it and returns the calls. */
async function trace({ host, pid }: Agent): Promise<() => Promise<string[]>> {
  const path = join(host.directory, 'calls')
  const calls =
    '%file,%fstat,fstatfs,getdents64,read,write,pread64,pwrite64,fsync,fdatasync,ftruncate'
  const tracer = spawn('strace', ['-qq', '-y', '-s0', '-e', calls, '-o', path, '-p', `${pid}`])
  const exited = once(tracer, 'exit')
  t.teardown(() => tracer.kill('SIGKILL'))
  await waitFor({ what: 'strace', timeoutMs }, () =>
    /^TracerPid:\s+[1-9]/m.test(readFileSync(`/proc/${pid}/status`, 'utf8')),
  )
  return async () => {
    tracer.kill()
    await exited
    return readFileSync(path, 'utf8').split('\n')
  }
}

function touchesDisk(call: string): boolean {
  const paths = [...call.replaceAll(/AT_FDCWD<[^>]*>/g, '').matchAll(/["<](\/[^">]*)/g)]
  const isInMemory = (path: string): boolean =>
    /^\/(proc|sys|dev|run|memfd:)/.test(path) && !/^\/proc\/.*\/root\b/.test(path)
  if (call.startsWith('fstat(1<')) return false
  // A FIFO keeps its data in memory, and a watch is added to a directory that is in use.
  if (/^(read|fstat|newfstatat|statx)\(\d+<[^>]*\/bell>|^inotify_add_watch/.test(call)) return false
  // Outside the lab, the socket's directory and the files beside the socket are in /run.
  if (lab.hosts.some(({ directory }) => call.includes(`"${directory}", O_RDONLY|O_CLOEXEC)`)))
    return false
  return paths.some(([, path = '']) => !isInMemory(path) && !/\/(agent\.sock|tasks\b)/.test(path))
}

t.test('the main thread of a serving daemon touches no disk', async (t) => {
  const stops = [await trace(manager), await trace(worker)]
  const cli = (line: string, ...more: string[]) => manager.mustCli(...line.split(' '), ...more)
  const docker = (...words: string[]) => mustDocker({ host: manager.url }, ...words)
  const [shared, backups] = ['shared', 'backups'].map((name) => join(lab.host(0).directory, name))
  for (const path of [shared, backups]) mkdirSync(path)
  writeFileSync(join(shared, 'file'), 'text')
  for (const target of [manager, engine]) await importImage(target, shellImage())
  await cli('network create -d overlay net')
  await cli('secret create key', join(shared, 'file'))
  const create = 'service create -q --no-resolve-image --update-monitor=1ms --stop-grace-period=0s'
  const sleep = ['skep/shell:1', 'sh', '-c', 'echo hello >/data/file; echo up; exec sleep 1000']
  await cli(
    `${create} --name=all --mode=global --network=net --secret=key --publish=8001:80`,
    ...['--health-cmd=true', '--health-interval=1s', '--mount=type=volume,target=/data'],
    `--mount=type=bind,source=${shared},target=/shared`,
    ...sleep,
  )
  await cli(
    `${create} --name=db --constraint=node.hostname==n1 --mount=source=data,target=/data`,
    '--label=skep.volume.copies=1',
    ...sleep,
  )
  await cli('service logs all')
  writeFileSync(join(shared, 'target'), `RESTIC_REPOSITORY=${backups}\nRESTIC_PASSWORD=secret\n`)
  await cli('secret create backup', join(shared, 'target'))
  await cli('volume backup data')
  await cli('volume restore data')
  await cli('service update -q --force all')
  await manager.cli('status')
  await docker('network', 'create', 'local')
  await docker('run', '-d', '--name=one', '--network=local', '-v', 'own:/data', ...sleep)
  await docker('run', '--rm', '--network=local', '-v', 'filled:/etc', 'skep/shell:1', 'true')
  await docker('exec', 'one', 'true')
  await t.rejects(docker('exec', 'one', 'missing'))
  await docker('cp', join(shared, 'file'), 'one:/copied')
  await docker('cp', 'one:/copied', join(shared, 'back'))
  await docker('save', '-o', join(shared, 'image.tar'), 'skep/shell:1')
  await docker('rm', '-f', 'one')
  await cli('service rm all db')
  for (const stop of stops) {
    const calls = await stop()
    t.ok(
      calls.some((call) => call.includes('/proc/')),
      'the trace has recorded paths',
    )
    t.strictSame(calls.filter(touchesDisk).slice(0, 40), [])
  }
})
