// Tests the parsing of kernel files, using ordinary directories that follow the documented formats
// (cgroup-v2.rst, blkio-controller.rst, iostats.rst, proc(5)). This covers configurations that no
// single machine has. test/e2e/monitoring/container-metrics.test.ts reads the real files.

import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import t from 'tap'
import { Kernel } from '../../../agent/usage/kernel.ts'
import type { Amounts } from '../../../core/usage/measure.ts'

type Files = Readonly<Record<string, string>>

const id = 'c0ffee'.repeat(10)
const netDev = (rows: Readonly<Record<string, number>>): string =>
  `Inter-|\n face |\n${Object.entries(rows)
    .map(([name, bytes]) => `  ${name}: ${bytes} 1 0 0 0 0 0 0 ${bytes * 2} 1 0 0 0 0 0 0\n`)
    .join('')}`

/** The files of a simulated machine. Content that starts with an arrow creates a symbolic link. */
const machine: Files = {
  'proc/self/ns/net': '-> net:[1]',
  'proc/9/ns/net': '-> net:[2]',
  'proc/9/net/dev': netDev({ lo: 999, eth0: 10, eth1: 5 }),
  'sys/dev/block/8:0': '-> ../../devices/pci0/block/sda',
  'sys/dev/block/8:1': '-> ../../devices/pci0/block/sda/sda1',
  'sys/devices/pci0/block/sda/sda1/partition': '1',
  'sys/dev/block/253:0': '-> ../../devices/virtual/block/dm-0',
}

function kernelOf(files: Files): Kernel {
  const root = mkdtempSync(join(tmpdir(), 'skep-kernel-'))
  t.teardown(() => rmSync(root, { recursive: true, force: true }))
  for (const [name, text] of Object.entries({ ...machine, ...files })) {
    const path = join(root, name)
    mkdirSync(dirname(path), { recursive: true })
    if (text.startsWith('-> ')) symlinkSync(text.slice(3), path)
    else writeFileSync(path, text.replaceAll('ROOT', root))
  }
  return new Kernel(root)
}

const scope = `/system.slice/docker-${id}.scope`
const withoutControllers: Files = {
  'proc/self/mounts': 'cgroup2 ROOT/cg cgroup2 rw 0 0\n',
  'proc/9/cgroup': `0::${scope}\n`,
  [`cg${scope}/cpu.stat`]: 'usage_usec 2500000\nuser_usec 2000000\n',
}
const second: Files = {
  ...withoutControllers,
  [`cg${scope}/memory.current`]: '5000\n',
  [`cg${scope}/memory.stat`]: 'anon 1\nactive_file 7\ninactive_file 1000\n',
  [`cg${scope}/io.stat`]: ['253:0', '8:0']
    .map((one) => `${one} rbytes=30 wbytes=40 rios=1 wios=1\n`)
    .join(''),
}
const blkio = '8:0 Read 30\n8:0 Write 40\n8:0 Sync 70\n8:0 Total 70\nTotal 70\n'
const blkioFile = 'blkio.throttle.io_service_bytes_recursive'
const trees = ['cpu,cpuacct', 'memory', 'blkio']
const first: Files = {
  'proc/self/mounts': trees.map((one) => `cgroup ROOT/${one} cgroup rw,${one} 0 0\n`).join(''),
  'proc/9/cgroup': `${trees.map((one, at) => `${at + 1}:${one}:/docker/${id}\n`).join('')}0::/\n`,
  [`cpu,cpuacct/docker/${id}/cpuacct.usage`]: '2500000000\n',
  [`memory/docker/${id}/memory.usage_in_bytes`]: '5000\n',
  [`memory/docker/${id}/memory.stat`]: 'inactive_file 3\ntotal_inactive_file 1000\n',
  [`blkio/docker/${id}/${blkioFile}`]: blkio,
  [`blkio/${blkioFile}`]: blkio,
}
const [cpu, network, block] = [{ Cpu: 2.5 }, { Received: 15, Sent: 30 }, { Read: 30, Written: 40 }]
const all = { ...cpu, Memory: 4_000, ...network, ...block }

const containers: readonly [string, Files, Amounts | undefined][] = [
  ['cgroup v2 is read, and I/O through dm-crypt is counted at the disk', second, all],
  ['cgroup v1 is read', first, all],
  [
    'a container with child cgroups is counted in full',
    { ...second, 'proc/9/cgroup': `0::${scope}/init.scope\n` },
    all,
  ],
  [
    'a container that has not used a disk reports zero I/O',
    { ...second, [`cg${scope}/io.stat`]: '' },
    { ...all, Read: 0, Written: 0 },
  ],
  [
    'memory and I/O are absent without their controllers',
    withoutControllers,
    { ...cpu, ...network },
  ],
  [
    'I/O is absent if cgroup v1 does not count it',
    {
      ...first,
      [`blkio/${blkioFile}`]: 'Total 0\n',
      [`blkio/docker/${id}/${blkioFile}`]: 'Total 0\n',
    },
    { ...cpu, Memory: 4_000, ...network },
  ],
  [
    'I/O is absent if cgroup v1 counts it only on a virtual device',
    {
      ...first,
      [`blkio/${blkioFile}`]: blkio.replaceAll('8:0', '253:0'),
      [`blkio/docker/${id}/${blkioFile}`]: 'Total 0\n',
    },
    { ...cpu, Memory: 4_000, ...network },
  ],
  [
    'a controller in which the container has no cgroup is ignored',
    { ...first, 'proc/9/cgroup': `1:cpu,cpuacct:/docker/${id}\n2:memory:/\n3:blkio:/\n` },
    { ...cpu, ...network },
  ],
  [
    'traffic on the host network is not counted for the container',
    { ...second, 'proc/9/ns/net': '-> net:[1]' },
    { ...cpu, Memory: 4_000, ...block },
  ],
  [
    'a container whose cgroup was just removed has no values',
    { ...second, 'proc/9/cgroup': `0::/gone/${id}\n` },
    {},
  ],
  [
    'a PID that another process has reused is ignored',
    { ...second, 'proc/9/cgroup': '0::/user.slice\n' },
    undefined,
  ],
]

for (const [name, files, want] of containers) {
  t.test(name, async (t) => {
    const kernel = kernelOf(files)
    const sources = kernel.findSources({ id, pid: 9 })
    t.strictSame(sources && kernel.readContainer(sources), want)
  })
}

t.test(
  'a node counts bytes only at physical devices, and does not count waiting as CPU time',
  async (t) => {
    const disk = (name: string): string => `   ${name} 5 0 10 1 6 0 20 1 0 0 0\n`
    const kernel = kernelOf({
      'proc/stat': 'cpu  100 20 30 9000 800 4 6 700 0 0\ncpu0 1 0\ncpu1 1 0\nintr 5\n',
      'proc/meminfo': 'MemTotal:        8000 kB\nMemFree:  100 kB\nMemAvailable:    3000 kB\n',
      'proc/diskstats': ['8       0 sda', '8       1 sda1', '253       0 dm-0'].map(disk).join(''),
      'proc/self/net/dev': netDev({
        lo: 1e3,
        enp1s0: 7,
        eth0: 1,
        'eth0.5': 1e3,
        docker0: 1e3,
        veth1a: 1e3,
        wg0: 1e3,
      }),
      'sys/class/net/enp1s0/device/vendor': '',
    })
    t.strictSame(kernel.readNode(), {
      capacity: { cpus: 2, memoryBytes: 8_192_000 },
      amounts: { Cpu: 1.6, Memory: 5_120_000, Received: 8, Sent: 16, Read: 5_120, Written: 10_240 },
    })
  },
)
