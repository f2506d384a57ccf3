// Checks the kernel's counters for a container that uses a known amount of CPU time and memory. The
// tests run with and without Docker in this machine's cgroups, and also in cgroup v2 if it is
// available.

import { readFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import { cgroupsIn } from '../../../agent/containers/runtime/cgroup.ts'
import { Kernel } from '../../../agent/usage/kernel.ts'
import { present } from '../../../core/base/assert.ts'
import type { Amounts } from '../../../core/usage/measure.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import {
  enterNewNetworkNamespace,
  openTestRuntime,
  outputOf,
  script,
  soon,
  type TestOptions,
} from '../../support/runtime.ts'
import { waitFor } from '../../support/wait.ts'

const megabyte = 2 ** 20
/**
 * A script that uses one second of CPU time, however busy the machine is, and 32 MB of memory. The
 * file that it writes fills the page cache, which must not count as memory.
 */
const burn = `trap 'exit 0' TERM
  (while read ns rest </proc/self/schedstat; [ $ns -lt 1000000000 ]; do :; done)
  dd if=/dev/zero of=/dev/shm/held bs=1M count=32
  dd if=/dev/zero of=/tmp/cached bs=1M count=48 conv=fsync
  echo burnt; sleep 1000 & wait`

function read(container: { readonly id: string; readonly pid: number }): Amounts {
  const kernel = new Kernel()
  return kernel.readContainer(present(kernel.findSources(container), 'its cgroups'))
}

function checkBurnt(
  t: Test,
  amounts: Amounts,
  { hasMemory }: { readonly hasMemory: boolean },
): void {
  const { Cpu = 0, Memory, Written } = amounts
  t.ok(Cpu >= 1 && Cpu < 3, `${Cpu} s of CPU`)
  if (hasMemory)
    t.ok(Memory && Memory >= 32 * megabyte && Memory < 48 * megabyte, `${Memory} bytes`)
  else t.equal(Memory, undefined)
  t.ok(Written === undefined || Written >= 48 * megabyte, `written: ${Written}`)
}

await t.test('with Docker, the metrics match those of docker stats', async (t) => {
  const lab = await openLab({ hosts: 1, isolation: 'network' })
  t.teardown(() => lab.close())
  const engine = await startEngine(lab.host(0))
  await importImage(engine, shellImage())
  const docker = (...words: readonly string[]) => mustDocker({ host: engine.url }, ...words)
  const id = await docker('run', '--detach', 'skep/shell:1', 'sh', '-c', burn)
  await waitFor({ what: 'end of the workload', timeoutMs: 120_000, everyMs: 300 }, async () =>
    (await docker('logs', id)).includes('burnt'),
  )
  const container = { id, pid: Number(await docker('inspect', '--format', '{{.State.Pid}}', id)) }
  await docker(
    'exec',
    id,
    'sh',
    '-c',
    'ping -c 1 -s 50000 $(ip route | awk "/default/ {print \\$3}")',
  )
  const before = read(container)
  const stats = (await engine.json({ path: `/containers/${id}/stats?stream=0&one-shot=1` })) as {
    cpu_stats: { cpu_usage: { total_usage: number } }
    networks: { eth0: { tx_bytes: number } }
  }
  const after = read(container)
  checkBurnt(t, after, { hasMemory: true })
  const theirs = {
    Cpu: stats.cpu_stats.cpu_usage.total_usage / 1e9,
    Sent: stats.networks.eth0.tx_bytes,
  }
  for (const name of ['Cpu', 'Sent'] as const) {
    t.ok((before[name] ?? 0) <= theirs[name] && theirs[name] <= (after[name] ?? 0), name)
  }
  t.ok(theirs.Sent > 50_000)
  await docker('rm', '--force', id)
  t.equal(new Kernel().findSources(container), undefined, 'a removed container has no metrics')
})

enterNewNetworkNamespace()

async function burnWithoutDocker(t: Test, options: TestOptions): Promise<Amounts> {
  const host = openTestRuntime({}, options)
  t.teardown(() => host.close())
  const task = script(burn)
  await host.executor.prepare(task, soon())
  const { container } = await host.executor.start(task, soon())
  await waitFor({ what: 'end of the workload', timeoutMs: 120_000, everyMs: 200 }, async () =>
    (await outputOf(host.executor, task)).includes('burnt'),
  )
  return read(container)
}

await t.test('without Docker, the metrics match the workload', async (t) => {
  const amounts = await burnWithoutDocker(t, {})
  checkBurnt(t, amounts, { hasMemory: true })
  t.type(amounts.Sent, 'number')
})

const [unified = '', root = ''] =
  /^\S+ (\S+) cgroup2 .*$/m.exec(readFileSync('/proc/mounts', 'utf8')) ?? []

await t.test(
  'with cgroup v2, the metrics match the workload',
  { skip: unified === '' && 'no cgroup2' },
  async (t) => {
    const amounts = await burnWithoutDocker(t, { cgroups: present(cgroupsIn(unified), 'cgroups') })
    const hasMemory = readFileSync(`${root}/cgroup.controllers`, 'utf8').includes('memory')
    checkBurnt(t, amounts, { hasMemory })
  },
)
