// Tests the systemd unit and the choice of the executable that it starts.

import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { renewedUnit, unitText } from '../../../agent/daemon/service-unit.ts'
import { startableProgram } from '../../../agent/local/selinux.ts'

/** The unit that the first release wrote. */
const released = `[Unit]
Description=Skep, container orchestrator for small clusters
After=network-online.target docker.service
Wants=network-online.target

[Service]
ExecStart=/opt/agent daemon --state-dir "/srv/my state"
Environment=MALLOC_ARENA_MAX=1
Restart=always
RestartSec=1
# Containers outlive the agent: it adopts them when it is back.
KillMode=process
TimeoutStopSec=30
LimitNOFILE=1048576
TasksMax=infinity
Delegate=yes
OOMScoreAdjust=-500

[Install]
WantedBy=multi-user.target
`

t.test('an upgraded agent updates its unit unless the user has edited it', async (t) => {
  const present = unitText(['/opt/agent', 'daemon', '--state-dir', '/srv/my state'])
  t.equal(renewedUnit(released), present, 'with the same command line')
  t.equal(renewedUnit(present), undefined)
  t.equal(renewedUnit(released.replace('RestartSec=1', 'RestartSec=9')), undefined)
})

t.test('with SELinux enforcing, the unit uses an executable that systemd may start', async (t) => {
  const root = mkdtempSync(join(tmpdir(), 'skep-selinux-'))
  t.teardown(() => rmSync(root, { recursive: true }))
  const [home, bin] = [join(root, 'home'), join(root, 'bin')]
  for (const directory of [home, bin]) mkdirSync(directory)
  const [program, place] = [join(home, 'agent'), join(bin, 'agent')]
  writeFileSync(program, 'the agent')
  // New files inherit the label of their directory.
  const labelOf = (path: string): string =>
    `system_u:object_r:${path.startsWith(bin) ? 'bin_t' : 'admin_home_t'}:s0`
  const host = { isEnforcing: () => true, labelOf, place }
  t.equal(startableProgram(program, { ...host, isEnforcing: () => false }), program)
  t.equal(startableProgram(program, host), place)
  t.equal(readFileSync(place, 'utf8'), 'the agent')
  t.equal(startableProgram(program, host), place, 'the existing copy is reused')
  t.equal(startableProgram(place, host), place)
  // A file that was moved from the home directory keeps its label.
  t.equal(startableProgram(place, { ...host, labelOf: () => 'u:r:user_home_t:s0' }), place)
  writeFileSync(place, 'something else')
  t.throws(() => startableProgram(program, host), {
    code: 'conflict',
    message: /is a different program: run "cp .*home\/agent .*bin\/agent"/,
  })
  t.equal(readFileSync(place, 'utf8'), 'something else')
})

t.test(
  'a restart or a stop of another unit, such as Docker, does not reach the agent',
  async (t) => {
    t.notMatch(
      unitText(['/usr/bin/agent', 'daemon']),
      /^(Requires|Requisite|BindsTo|PartOf|StopPropagatedFrom)=/m,
    )
  },
)

t.test('a reload of the unit restarts the agent on the same socket', async (t) => {
  const reloadOf = (...words: readonly string[]) => /^ExecReload=(.*)$/m.exec(unitText(words))?.[1]
  t.equal(reloadOf('/usr/bin/agent', 'daemon', '--state-dir', '/srv'), '/usr/bin/agent restart')
  t.equal(
    reloadOf('/my bin/agent', 'daemon', '--socket', '/a b', '--log-level', 'debug'),
    '"/my bin/agent" restart --socket "/a b"',
  )
  t.equal(
    reloadOf('/node', 'main.ts', 'daemon', '--socket=/a'),
    '/node main.ts restart --socket=/a',
  )
})
