// Measures the peak memory and the CPU time of work on a volume, beside restic and rsync. The manager
// n1 has the volume, and the worker n2 receives it. Each node has a cgroup of 512 MB with all its Skep
// processes, including the command. Memory is anonymous memory plus files in memory.
//
//   CASES    A list of SHAPE:SIZE. Each case has a new cluster.
//              file:MB        one file, which compresses to half and is cut by content
//              small:MB       the same with 256 MB of memory, while a published port serves
//              nested:COUNT   small files, 1,000 in each directory
//              flat:COUNT     small files in one directory
//              tree:PATH      a copy of an existing directory
//   STEPS    backup,again,restore,copy,move,rm by default. "download" measures --output, and "dump"
//            measures skep.backup.command. "again", "restore" and "download" need "backup".
//   TARGETS  directory by default, or a list that may include node, s3 and sftp. The S3 server keeps
//            the data in its memory, and the SFTP server runs in the cgroup of n1.
//   RIVALS   restic,rsync by default, or "none".
//
// The default cases need 30 GB of free space. For a million files, run this file without `make bench`,
// which has a time limit:
//
//   CASES=nested:1000000,flat:1000000 node test/bench/volumes/footprint.bench.ts

import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { appendFileSync, existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { installMissing } from '../../../scripts/lab/packages.ts'
import type { Agent } from '../../support/agent.ts'
import { s3Credentials } from '../../support/backups/s3-server.ts'
import { tail } from '../../support/daemon.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { type Lab, openLab } from '../../support/lab.ts'
import { prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'
import { switchAddress } from '../../support/web/pebble.ts'
import { builtAgent } from '../support/contenders.ts'
import { type Measurement, printMeasurements } from '../support/measurements.ts'
import { type MemoryCap, openMemoryCap } from '../support/memory-cap.ts'
import { startSmallNode, type Usage, usageDuring } from '../support/small-node.ts'

const listOf = (name: string, usual: string): string[] => (process.env[name] || usual).split(',')
const cases = listOf('CASES', 'file:5000,small:5000,nested:100000,flat:100000')
const steps = listOf('STEPS', 'backup,again,restore,copy,move,rm')
const targets = listOf('TARGETS', 'directory')
const rivals = listOf('RIVALS', 'restic,rsync').filter((name) => name !== 'none')
const timeoutMs = 3_600_000
/** A backup trusts the times of a file only if they are older than this. */
const settleMs = 2_500

interface Site {
  readonly lab: Lab
  readonly agents: readonly Agent[]
  readonly caps: readonly MemoryCap[]
  readonly rivalCaps: readonly MemoryCap[]
  readonly hasPort: boolean
  readonly results: Measurement[]
}

interface Step {
  readonly name: string
  /** Describes the part of n1, and that of n2 if it has one. */
  readonly roles: readonly string[]
  readonly budgetMb: number
  readonly work: () => Promise<unknown>
  readonly rival?: { readonly name: string; readonly command: readonly string[] }
}

async function measureCase(shape: string, size: string): Promise<void> {
  const limitBytes = (shape === 'small' ? 256 : 512) * 2 ** 20
  const [caps, rivalCaps] = [0, 1].map(() => [0, 1].map(() => openMemoryCap(limitBytes)))
  const lab = await openLab({ hosts: 2 })
  const ended = new AbortController()
  const results: Measurement[] = []
  try {
    const agents = await Promise.all(
      caps.map((cap, at) =>
        startSmallNode(lab.host(at), { cap, limitBytes, signal: ended.signal }),
      ),
    )
    const site = { lab, agents, caps, rivalCaps, results, hasPort: shape === 'small' }
    const directory = await startService(site)
    fill(directory, shape, size)
    await sleep(settleMs)
    for (const target of targets) await measureBackups(site, directory, target)
    await measureTransfers(site, directory)
  } finally {
    printMeasurements(`Volume ${shape}:${size} on nodes with ${limitBytes / 2 ** 20} MB`, results)
    ended.abort()
    lab.close()
    for (const cap of [...caps, ...rivalCaps]) {
      await waitFor({ what: 'an empty cgroup' }, () => cap.close() ?? true)
    }
  }
}

/** Forms the cluster, and returns the directory of the volume on n1. */
async function startService(site: Site): Promise<string> {
  const flags = site.hasPort ? ['--publish', '8080:8080'] : []
  const [manager, worker] = site.agents
  for (const agent of site.agents) await importImage(agent, webImage('1', 'web'))
  await manager.mustCli('swarm', 'init')
  await manager.mustCli(
    ...['service', 'create', '--quiet', '--no-resolve-image', '--name', 'web', ...flags],
    ...['--mount', 'source=data,target=/data', '--label', 'skep.volume.pause=10m'],
    ...['--update-monitor', '500ms', 'web:1'],
  )
  await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
  return await directoryOn(manager)
}

function fill(directory: string, shape: string, size: string): void {
  if (shape === 'tree') execFileSync('cp', ['-a', `${size}/.`, directory])
  else if (shape === 'file' || shape === 'small') {
    for (let left = Number(size); left > 0; left--) {
      appendFileSync(`${directory}/file`, randomBytes(500_000).toString('hex'))
    }
    // A file of whole pages would be cut at fixed offsets.
    appendFileSync(`${directory}/file`, '\n')
  } else if (shape === 'nested' || shape === 'flat') {
    for (let at = 0; at < Number(size); at++) {
      const parent = shape === 'flat' ? directory : `${directory}/${Math.floor(at / 1000)}`
      if (at % 1000 === 0) mkdirSync(parent, { recursive: true })
      writeFileSync(`${parent}/file-${at}`, `This is file ${at}.\n`)
    }
  } else throw new Error(`CASES has the unknown shape "${shape}"`)
}

/** Sends up to 20 requests a second, each with a limit of 2 seconds. The result stops and counts them. */
async function startRequests({ lab, agents, results }: Site): Promise<() => Promise<void>> {
  const url = `http://${agents[0].host.address}:8080/`
  const curl = ['curl', '--silent', '--noproxy', '*', '--max-time', '2', '--output', '/dev/null']
  const load = ['--rate', '20/s', '--write-out', '%{stderr}%{http_code}\n', `${url}?[1-9999999]`]
  await waitFor(
    { what: 'the published port' },
    async () => (await lab.runOnSwitch([...curl, url])).code === 0,
  )
  const client = lab.startOnSwitch(`requests-${results.length}`, [...curl, ...load])
  return async () => {
    await client.kill()
    const statuses = client.log().match(/^\d{3}$/gm) ?? []
    if (statuses.length === 0) throw new Error(`curl has sent no request: ${client.log()}`)
    const value = statuses.filter((status) => status !== '200').length
    const what = `failures among ${statuses.length} requests`
    results.push({ what, value, unit: '', budget: { of: 'value', max: 0 } })
  }
}

/** Creates a secret with the name of the kind, and returns restic's command for a similar target. */
async function createTarget(site: Site, kind: string): Promise<string[]> {
  const path = `${site.lab.directory}/target-${kind}`
  const s3 = `s3:http://${switchAddress}:9000/bucket`
  const repository = { directory: path, node: path, sftp: `sftp:far:${path}`, s3 }[kind]
  if (repository === undefined) throw new Error(`TARGETS has the unknown kind "${kind}"`)
  await runOnManager(site, ['mkdir', '-p', path, '/run/sshd'])
  if (kind === 's3') {
    const source = import.meta.resolve('../../support/backups/s3-server.ts')
    const script = `await (await import('${source}')).startS3Server({ host: '${switchAddress}', port: 9000 }); console.log('ready')`
    const server = site.lab.startOnSwitch('s3', [process.execPath, '-e', script])
    await waitFor({ what: 'the S3 server' }, () => /^ready$/m.test(server.log()))
  }
  const more = { directory: 'SKEP_NODE=n1', node: 'SKEP_NODE=n2', s3: s3Credentials }[kind] ?? ''
  const settings = `RESTIC_PASSWORD=benchmark\n${more}`.trim()
  writeFileSync(`${path}.env`, `RESTIC_REPOSITORY=${repository}\n${settings}\n`)
  await command(site, 'secret', 'create', kind, `${path}.env`)
  const flags = ['--quiet', '--cache-dir', `${path}.cache`, '--repo', `${repository}/restic`]
  const restic = ['env', ...settings.split('\n'), 'restic', ...flags]
  if (rivals.includes('restic')) await runOnManager(site, [...restic, 'init'])
  return restic
}

async function measureBackups(site: Site, directory: string, target: string): Promise<void> {
  const restic = await createTarget(site, target)
  const output = `${site.lab.directory}/output-${target}`
  const step = (name: string, ours: string[], theirs?: string[]): Promise<void> =>
    measure(site, {
      name,
      roles: target === 'node' ? [target, 'node with the target'] : [target],
      budgetMb: 150,
      work: () => command(site, 'volume', ...ours, '--target', target, 'data'),
      rival: theirs && { name: 'restic', command: [...restic, ...theirs] },
    })
  const countRequests = site.hasPort ? await startRequests(site) : undefined
  await step('backup', ['backup'], ['backup', directory])
  await step('again', ['backup'], ['backup', directory])
  // A restore stops the task.
  await countRequests?.()
  await step('restore', ['restore'], ['restore', 'latest', '--target', output])
  await step('download', ['restore', '--output', `${output}.tar`])
  if (!steps.includes('dump')) return
  // The output differs from the files, so that all of it is stored.
  await updateService(site, '--label-add', 'skep.backup.command=tar -c /data | tr a-f A-F')
  await step('dump', ['backup'])
  await updateService(site, '--label-rm', 'skep.backup.command')
}

async function measureTransfers(site: Site, directory: string): Promise<void> {
  const [manager, worker] = site.agents
  const describe = (): string => site.agents.map((agent) => tail(agent.log())).join('\n\n')
  const until = (what: string, isDone: () => boolean | Promise<boolean>) =>
    waitFor({ what, timeoutMs, everyMs: 1000, describe }, isDone)
  const common = { roles: ['sender', 'receiver'], budgetMb: 120 }
  const copy = async (): Promise<void> => {
    await updateService(site, '--label-add', 'skep.volume.copies=2')
    await until('a complete copy', async () =>
      /copy on n2 \([^)]* old\)/.test(
        JSON.stringify(await manager.json({ path: '/skep/volumes' })),
      ),
    )
  }
  await measure(site, {
    ...common,
    name: 'copy',
    work: copy,
    rival: rsync(site, directory, 'copy'),
  })
  if (steps.includes('copy')) {
    const copied = await directoryOn(worker)
    await updateService(site, '--label-add', 'skep.volume.copies=1')
    await until('the removal of the copy', () => !existsSync(copied))
  }
  const move = async (): Promise<void> => {
    await command(site, 'volume', 'mv', 'data', 'n2')
    await until('the removal of the old volume', () => !existsSync(directory))
  }
  await measure(site, {
    ...common,
    name: 'move',
    work: move,
    rival: rsync(site, directory, 'move'),
  })
  if (!steps.includes('rm')) return
  await command(site, 'service', 'rm', 'web')
  for (const agent of site.agents) {
    const list = () => agent.json({ path: '/containers/json?all=1' })
    await until('the removal of the container', async () => JSON.stringify(await list()) === '[]')
  }
  const roles = steps.includes('move') ? ['manager', 'node with the volume'] : ['manager']
  await measure(site, {
    ...common,
    name: 'rm',
    roles,
    work: () => command(site, 'volume', 'rm', 'data'),
  })
}

/** The remote shell is a local one, which starts the receiver in its own cgroup. */
function rsync({ lab, rivalCaps }: Site, directory: string, name: string): Step['rival'] {
  const receiver = rivalCaps[1].wrap(['rsync']).map((word) => `'${word}'`)
  const flags = ['-aHAX', '--rsh', `sh -c 'eval "$*"'`, '--rsync-path', receiver.join(' ')]
  return {
    name: 'rsync',
    command: ['rsync', ...flags, `${directory}/`, `n2:${lab.directory}/${name}`],
  }
}

async function measure(site: Site, { name, roles, budgetMb, work, rival }: Step): Promise<void> {
  if (!steps.includes(name)) return
  let theirs: Usage[] = []
  if (rival !== undefined && rivals.includes(rival.name)) {
    const caps = site.rivalCaps.slice(0, rival.name === 'rsync' ? 2 : 1)
    try {
      theirs = await usageDuring(caps, () => runOnManager(site, caps[0].wrap(rival.command)))
    } catch (error) {
      // A rival may run out of memory.
      console.log(`${name}: ${rival.name} has failed: ${error}`)
    }
  }
  const ours = await usageDuring(site.caps, work)
  for (const [at, role] of roles.entries()) {
    const compare = (key: keyof Usage) => ({
      value: ours[at][key],
      beside: rival && theirs[at] && { name: rival.name, value: theirs[at][key] },
    })
    const budget = { of: 'value', max: budgetMb } as const
    site.results.push(
      { what: `${name}, ${role}: memory`, unit: 'MB', budget, ...compare('peakMb') },
      { what: `${name}, ${role}: CPU`, unit: 's', ...compare('cpuSeconds') },
    )
  }
}

async function directoryOn(agent: Agent): Promise<string> {
  return ((await agent.json({ path: '/volumes/data' })) as { Mountpoint: string }).Mountpoint
}

function updateService(site: Site, ...flags: string[]): Promise<void> {
  return command(site, 'service', 'update', '--detach', '--no-resolve-image', ...flags, 'web')
}

function command(site: Site, ...args: string[]): Promise<void> {
  return runOnManager(
    site,
    site.caps[0].wrap([builtAgent(), '--host', site.agents[0].url, ...args]),
  )
}

async function runOnManager({ lab }: Site, words: readonly string[]): Promise<void> {
  const { code, stderr } = await lab.host(0).run(words, timeoutMs)
  if (code !== 0) throw new Error(`${words.join(' ')} exited with ${code}: ${tail(stderr)}`)
}

await installMissing(
  console.log,
  rivals.map((program) => ({ program, debianPackage: program })),
)
if (targets.includes('sftp')) prepareSsh({ teardown: (end) => void process.once('exit', end) })
for (const each of cases) {
  const [shape = '', size = ''] = each.split(':')
  await measureCase(shape, size).catch((error: unknown) => {
    console.error(error)
    process.exitCode = 1
  })
}
