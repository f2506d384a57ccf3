// Tests the doctor's rules with simulated machines that have one problem each, and with the real
// machine.

import t from 'tap'
import { examine, type MachineFacts } from '../../../agent/doctor/examine.ts'
import { readMachineFacts } from '../../../agent/doctor/machine-facts.ts'
import { formatFindings } from '../../../agent/local/doctor.ts'

const GB = 1024 ** 3
const disk = { path: '/var/lib', freeBytes: 9 * GB, isInMemory: false, isReadOnly: false }
const well: MachineFacts = {
  isRoot: true,
  kernel: '6.12.48+deb13-amd64',
  hostname: 'n1',
  hasModules: true,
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

t.test('each thing that is wrong is named, with the command that helps', async (t) => {
  t.same(examine(well), [])
  t.equal(formatFindings([]), 'Nothing is in the way here.\n')
  const cases: readonly (readonly [Partial<MachineFacts>, string])[] = [
    [{ isRoot: false }, '! only root can look at everything here\n    sudo agent doctor'],
    [
      { kernel: '4.9.0-19-amd64' },
      '! the kernel is 4.9.0-19-amd64; containers and networks need 4.18',
    ],
    [{ missingModules: ['tun'] }, '! the kernel has no module tun\n    modprobe --all tun'],
    [{ missingModules: ['tun'], hasModules: false }, 'it was upgraded\n    reboot'],
    [{ disk: { ...disk, freeBytes: GB / 2 } }, '- 512 MB are free on /var/lib'],
    [{ disk: { ...disk, freeBytes: GB / 1024 } }, '! 1 MB are free on /var/lib'],
    [{ disk: { ...disk, freeFiles: 12 } }, '! only 12 more files fit on /var/lib'],
    [{ disk: { ...disk, isReadOnly: true } }, '! /var/lib is read-only'],
    [{ disk: { ...disk, isInMemory: true } }, '! /var/lib is in memory'],
    [
      { portHolder: { port: 2377, name: 'dockerd', pid: 7 } },
      '! dockerd (process 7) listens on port 2377',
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
    [{ hasNameserver: false }, '/etc/resolv.conf names no server'],
    [{ hostname: 'localhost.localdomain' }, 'hostnamectl set-hostname NAME'],
    [{ init: 'none' }, 'nothing starts the agent at boot'],
    [
      {
        closedPorts: ['port 7 is closed: open it'],
        agentWarnings: ['WARNING: port 7 is closed: open it'],
      },
      '- port 7 is closed\n    open it',
    ],
    [
      { agentWarnings: ['Containers: no limits: turn them on'] },
      '- Containers: no limits\n    turn them on',
    ],
    [{ closedPorts: ['port 2377 is closed: open it'] }, '- port 2377 is closed\n    open it'],
    [{ agentWarnings: ['WARNING: No swap limit support'] }, '- No swap limit support\n'],
  ]
  for (const [facts, expected] of cases) {
    const findings = examine({ ...well, ...facts })
    t.equal(findings.length, 1, expected)
    t.match(formatFindings(findings), expected)
  }
})

t.test('faults come before limits', async (t) => {
  const found = examine({ ...well, init: 'none', missingModules: ['veth'], docker: 'silent' })
  t.same(
    found.map(({ level }) => level),
    ['fault', 'fault', 'limit'],
  )
})

t.test('this machine can be read, whoever asks', async (t) => {
  const facts = await readMachineFacts({
    stateDirectory: '/nowhere/skep',
    agentSocket: '/nowhere/a',
    dockerSocket: '/nowhere/d',
    port: 1,
    init: 'none',
    agentWarnings: [],
  })
  t.equal(facts.disk.path, '/', 'the first folder above it that is there')
  t.ok(facts.disk.freeBytes > 0)
  t.same([facts.docker, facts.agent, facts.portHolder], ['absent', 'absent', undefined])
  t.match(facts.kernel, /^\d+\.\d+/)
})
