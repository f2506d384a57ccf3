// Tests the doctor's rules with simulated machines that have one problem each, and with the real
// machine.

import t from 'tap'
import { examine, type MachineFacts } from '../../../agent/doctor/examine.ts'
import { modulesOf } from '../../../agent/doctor/kernel-facts.ts'
import { readMachineFacts } from '../../../agent/doctor/machine-facts.ts'
import { exitCodeOf, formatFindings } from '../../../agent/local/doctor.ts'

const GB = 1024 ** 3
const disk = { path: '/var/lib', freeBytes: 9 * GB, isInMemory: false, isReadOnly: false }
const well: MachineFacts = {
  isRoot: true,
  kernel: '6.12.48+deb13-amd64',
  hostname: 'n1',
  modules: 'installed',
  runtime: 'embedded',
  missingModules: [],
  missingControllers: [],
  isRaspberryPi: false,
  init: 'systemd',
  isClockSynchronized: true,
  hasDefaultRoute: true,
  hasNameserver: true,
  disk,
  closedPorts: [],
  docker: 'absent',
  agent: 'absent',
  agentWarnings: [],
}

t.test('each problem is reported with a suggested fix', async (t) => {
  t.same(examine(well), [])
  for (const kernel of ['5.6.0', '5.10.0-33-amd64']) t.same(examine({ ...well, kernel }), [])
  t.equal(formatFindings([]), 'No problems found on this machine.\n')
  const cases: readonly (readonly [Partial<MachineFacts>, string])[] = [
    [
      { isRoot: false },
      'Warning: some checks require root privileges.\n  Suggested fix: sudo agent doctor',
    ],
    [
      { kernel: '4.9.0-19-amd64' },
      'Problem: the kernel is 4.9.0-19-amd64, but Skep requires 5.6 or later, and containers and networks do not work',
    ],
    [{ kernel: '4.18.0-553.el8_10.x86_64' }, 'Warning: the kernel is 4.18.0-553.el8_10.x86_64'],
    [{ kernel: '5.5.19' }, 'requires 5.6 or later; on the built-in runtime, terminals (-t)'],
    [
      { missingModules: ['veth'] },
      'Problem: required kernel modules are missing: veth.\n  Suggested fix: modprobe --all veth',
    ],
    [
      { lacksTap: true, modules: 'removed' },
      'were removed by an upgrade (tun).\n  Suggested fix: reboot',
    ],
    [{ missingModules: ['veth'], modules: 'on-host' }, 'load veth on the host of this container'],
    [
      { lacksTap: true, modules: 'on-host' },
      'Warning: overlay networks cannot connect this node to other nodes, because /dev/net/tun is not available.\n  Suggested fix: if the cluster has other nodes, configure the host to pass',
    ],
    [
      { missingNftParts: ['nft_masq'] },
      'Problem: containers of the built-in runtime cannot connect to other machines, because the kernel lacks nft_masq.\n  Suggested fix: install Docker',
    ],
    [
      { missingNftParts: ['nft_masq', 'nft_fib_ipv4', 'nft_numgen'], runtime: 'docker' },
      'Warning: service names resolve to the addresses of tasks instead of virtual IPs, because the kernel lacks nft_numgen.',
    ],
    [
      { disk: { ...disk, isInMemory: true }, volumesInMemory: '/v', refusedFileSystem: 'overlay' },
      'Problem: /var/lib is stored in memory, so the cluster state and all volumes will be lost at the next reboot, and the built-in runtime cannot start containers, because the kernel cannot keep their files on the overlay file system at /var/lib.\n  Suggested fix: put the state directory (--state-dir) on a writable partition',
    ],
    [
      { disk: { ...disk, isInMemory: true }, volumesInMemory: '/v', runtime: 'docker' },
      "put the state directory (--state-dir) and Docker's data-root on a writable partition",
    ],
    [{ volumesInMemory: '/v' }, 'Problem: /v is stored in memory, so all volumes will be lost'],
    [{ disk: { ...disk, freeBytes: GB / 2 } }, 'Warning: only 512 MB are free on /var/lib'],
    [{ disk: { ...disk, freeBytes: GB / 1024 } }, 'Problem: only 1 MB are free on /var/lib'],
    [{ disk: { ...disk, freeFiles: 12 } }, 'Problem: only 12 inodes are free on /var/lib'],
    [{ disk: { ...disk, isReadOnly: true } }, 'Problem: /var/lib is read-only'],
    [{ disk: { ...disk, isInMemory: true } }, 'Problem: /var/lib is stored in memory'],
    [
      { portHolder: { port: 2377, name: 'dockerd', pid: 7 } },
      'Problem: dockerd (process 7) is using port 2377',
    ],
    [{ docker: 'silent' }, 'systemctl restart docker'],
    [{ agent: 'silent' }, 'systemctl restart skep'],
    [{ agent: 'silent', init: 'scripts' }, 'service skep restart'],
    [{ docker: 'silent', init: 'scripts' }, 'service docker restart'],
    [{ hasDefaultRoute: false }, 'agent init --advertise-addr ADDRESS'],
    [
      { missingControllers: ['memory'], isRaspberryPi: true },
      'add "cgroup_enable=memory" to /boot/firmware/cmdline.txt, and reboot',
    ],
    [{ isClockSynchronized: false }, 'timedatectl set-ntp true'],
    [{ hasNameserver: false }, '/etc/resolv.conf lists no name server'],
    [{ hostname: 'localhost.localdomain' }, 'hostnamectl set-hostname NAME'],
    [{ init: 'none' }, 'the agent will not start at boot'],
    [
      {
        closedPorts: ['port 7 is closed: open it'],
        agentWarnings: ['WARNING: port 7 is closed: open it'],
      },
      'Warning: port 7 is closed.\n  Suggested fix: open it',
    ],
    [
      { agentWarnings: ['Containers: no limits: turn them on'] },
      'Warning: Containers: no limits.\n  Suggested fix: turn them on',
    ],
    [
      { closedPorts: ['port 2377 is closed: open it'] },
      'Warning: port 2377 is closed.\n  Suggested fix: open it',
    ],
    [{ agentWarnings: ['WARNING: No swap limit support'] }, 'Warning: No swap limit support.\n'],
  ]
  for (const [facts, expected] of cases) {
    const findings = examine({ ...well, ...facts })
    t.equal(findings.length, 1, expected)
    t.match(formatFindings(findings), expected)
  }
})

t.test('on a kernel without NAT, doctor reports that Skep holds port 53', async (t) => {
  const findings = examine({ ...well, missingNftParts: ['nft_nat'], runtime: 'docker' })
  t.match(formatFindings(findings), 'a DNS server cannot listen on port 53 of all addresses')
  t.notMatch(formatFindings(findings), '127.0.0.11')
  const builtIn = examine({ ...well, missingNftParts: ['nft_nat'], runtime: 'embedded' })
  t.match(formatFindings(builtIn), 'no answer from 127.0.0.11')
})

t.test('modules count as removed only if those of another kernel have replaced them', async (t) => {
  for (const [machine, expected] of [
    [{ installed: ['6.12.9'] }, 'removed'],
    [{ installed: ['6.12.8', '6.12.9'] }, 'installed'],
    [{ installed: [] }, 'none'],
    [{ installed: ['6.12.9'], isModular: false }, 'none'],
    [{ installed: ['6.12.9'], isContainer: true }, 'on-host'],
  ] as const) {
    t.equal(
      modulesOf({ kernel: '6.12.8', isModular: true, isContainer: false, ...machine }),
      expected,
    )
  }
})

t.test('problems are listed before warnings', async (t) => {
  const found = examine({ ...well, init: 'none', missingModules: ['veth'], docker: 'silent' })
  t.same(
    found.map(({ level }) => level),
    ['fault', 'fault', 'limit'],
  )
})

t.test('the facts of this machine can be read by any user', async (t) => {
  const facts = await readMachineFacts({
    stateDirectory: '/nowhere/skep',
    agentSocket: '/nowhere/a',
    dockerSocket: '/nowhere/d',
    port: 1,
    init: 'none',
    agentWarnings: [],
  })
  t.equal(facts.disk.path, '/', 'the nearest existing parent directory is used')
  t.ok(facts.disk.freeBytes > 0)
  t.same([facts.docker, facts.agent, facts.portHolder], ['absent', 'absent', undefined])
  t.match(facts.kernel, /^\d+\.\d+/)
})

t.test('the exit code is 1 for problems, but not for warnings', async (t) => {
  const codeFor = (facts: Partial<MachineFacts>) => exitCodeOf(examine({ ...well, ...facts }))
  t.equal(codeFor({}), 0)
  t.equal(codeFor({ isClockSynchronized: false, isRoot: false, agentWarnings: ['No swap'] }), 0)
  t.equal(codeFor({ isClockSynchronized: false, missingModules: ['veth'] }), 1)
})

t.test('the fix for a nearly full disk deletes nothing', async (t) => {
  const [finding] = examine({ ...well, disk: { ...disk, freeBytes: 0 } })
  t.equal(finding?.remedy, 'du -xh --max-depth=2 /var/lib | sort -h | tail')
})
