// Tests the files written for cgroups (see cgroup-v2.rst in the kernel) on a tree of ordinary
// directories. test/e2e covers real cgroups, as far as a cgroup v1 machine allows.

import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { type Cgroups, cgroupsIn } from '../../../../agent/containers/runtime/cgroup.ts'
import { present } from '../../../../core/base/assert.ts'

const megabyte = 2 ** 20

/** Creates a fake cgroup root in which these controllers are available and delegated. */
function openTree(controllers: string): {
  readonly root: string
  readonly cgroups: Cgroups
} {
  const root = mkdtempSync(join(tmpdir(), 'skep-cgroup2-'))
  t.teardown(() => rmSync(root, { recursive: true, force: true }))
  for (const directory of [root, join(root, 'skep')]) {
    mkdirSync(directory, { recursive: true })
    writeFileSync(join(directory, 'cgroup.controllers'), controllers)
    writeFileSync(join(directory, 'cgroup.subtree_control'), controllers)
  }
  return { root, cgroups: present(cgroupsIn(`cgroup2 ${root} cgroup2 rw 0 0\n`), 'cgroups') }
}

t.test('cgroups that another mount hides do not count as mounted', async (t) => {
  const root = join(openTree('').root, 'empty')
  mkdirSync(root)
  t.equal(cgroupsIn(`cgroup ${root}/devices cgroup rw,devices 0 0\n`), undefined)
  t.equal(cgroupsIn(`cgroup2 ${root} cgroup2 rw 0 0\n`), undefined)
})

t.test('limits are written to the cgroup v2 files', async (t) => {
  const { root, cgroups } = openTree('cpuset cpu io memory pids\n')
  const limits = {
    nanoCpus: 1_500_000_000,
    cpuShares: 1024,
    pids: 100,
    memoryBytes: 64 * megabyte,
    memoryReservationBytes: 32 * megabyte,
  }
  t.same(cgroups.make({ id: 'c1', limits }), [join(root, 'skep/c1/cgroup.procs')])
  const directory = join(root, 'skep/c1')
  const files = readdirSync(directory).map((name) => [
    name,
    readFileSync(join(directory, name), 'utf8'),
  ])
  t.same(Object.fromEntries(files), {
    'cpu.max': '150000 100000',
    'cpu.weight': '100',
    'memory.low': String(32 * megabyte),
    'memory.max': String(64 * megabyte),
    'pids.max': '100',
  })
})

t.test('CPU shares become the same weights as with runc 1.3.2', async (t) => {
  const { root, cgroups } = openTree('cpu\n')
  const weights = [1, 2, 3, 512, 1_024, 2_048, 262_143, 262_144, 300_000].map((cpuShares) => {
    cgroups.make({ id: `c${cpuShares}`, limits: { cpuShares } })
    return Number(readFileSync(join(root, `skep/c${cpuShares}/cpu.weight`), 'utf8'))
  })
  t.same(weights, [1, 1, 2, 59, 100, 174, 10_000, 10_000, 10_000])
})

t.test('limits that the node cannot enforce are skipped and reported', async (t) => {
  const { root, cgroups } = openTree('cpu pids\n')
  t.match(cgroups.lacks[0], /^memory limits are not enforced .*cgroup_enable=memory/)
  t.same(cgroups.offers('memory'), false)
  const limits = { memoryBytes: megabyte, memoryReservationBytes: megabyte, pids: 5 }
  cgroups.make({ id: 'c2', limits })
  t.same(readdirSync(join(root, 'skep/c2')), ['pids.max'], 'the supported limit is applied')
  t.same(cgroups.discarded(limits), [
    'memory limit discarded: this node has no cgroup controller for it',
  ])
  t.same(cgroups.discarded({ pids: 5 }), [])
  t.match(cgroups.discarded({ swappiness: 0 }), [/^memory swappiness discarded/])
})

t.test('nested cgroups are removed with their container', async (t) => {
  const { root, cgroups } = openTree('pids\n')
  mkdirSync(join(root, 'skep/c3/system.slice/cron.service'), { recursive: true })
  t.equal(cgroups.remove('c3'), true)
  t.notOk(readdirSync(join(root, 'skep')).includes('c3'))
})

const ownCgroup = /^0::(.+)$/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1] ?? ''

t.test(
  "exec joins the main process's cgroup if the container delegates controllers",
  { skip: ownCgroup === '' && 'no cgroup2' },
  async (t) => {
    const { root, cgroups } = openTree('pids\n')
    const whole = cgroups.make({ id: 'c4', limits: {} })
    t.same(cgroups.procsFiles('c4', process.pid), whole)
    writeFileSync(join(root, 'skep/c4/cgroup.subtree_control'), 'pids\n')
    t.same(cgroups.procsFiles('c4', process.pid), [join(root, ownCgroup, 'cgroup.procs')])
  },
)

/** Creates fake cgroup v1 hierarchies. The cpuset hierarchy has the files in `cpuset`. */
function openHierarchies(cpuset: Readonly<Record<string, string>>): {
  readonly root: string
  readonly cgroups: Cgroups
} {
  const root = mkdtempSync(join(tmpdir(), 'skep-cgroup1-'))
  t.teardown(() => rmSync(root, { recursive: true, force: true }))
  const names = ['cpuset', 'name=systemd', 'cpu,cpuacct', 'net_cls,net_prio', 'memory']
  for (const name of names) mkdirSync(join(root, name))
  for (const [name, text] of Object.entries(cpuset)) writeFileSync(join(root, 'cpuset', name), text)
  const mounts = names.map((name) => `cgroup ${root}/${name} cgroup rw,nosuid,${name} 0 0\n`)
  return { root, cgroups: present(cgroupsIn(mounts.join('')), 'cgroups') }
}

t.test('with cgroup v1, a container sees cpuset and the combined hierarchies', async (t) => {
  const { root, cgroups } = openHierarchies({ 'cpuset.cpus': '0-1', 'cpuset.mems': '0' })
  t.same(cgroups.view, { version: 1, hierarchies: [['cpu', 'cpuacct'], ['memory'], ['cpuset']] })
  writeFileSync(join(root, 'cpuset/cpuset.cpus'), '0-3')
  const files = cgroups.make({ id: 'c4', limits: {} })
  t.ok(files.includes(join(root, 'cpuset/skep/c4/cgroup.procs')))
  const cpus = readFileSync(join(root, 'cpuset/skep/c4/cpuset.cpus'), 'utf8')
  t.equal(cpus, '0-3', 'the container gets the processors that came online later')
  t.same(cgroups.procsFiles('c4', 1), files)
  rmSync(join(root, 'cpuset/skep/c4'), { recursive: true })
  t.same(cgroups.procsFiles('c4', 1), files.slice(0, 2), 'an older container has no cpuset')
})

t.test('containers run without a cpuset hierarchy that the agent cannot use', async (t) => {
  for (const files of [{}, { 'cpuset.cpus': '\n', 'cpuset.mems': '\n' }]) {
    const { cgroups } = openHierarchies(files)
    t.same(cgroups.view, { version: 1, hierarchies: [['cpu', 'cpuacct'], ['memory']] })
    t.equal(cgroups.make({ id: 'c5', limits: {} }).length, 2)
  }
})
