// Tests `agent upgrade` and restarts of the agent under real init systems, and with the Debian
// package. `make machines` runs these tests, and MACHINES selects the kinds of machine.
// upgrade-power.test.ts adds power cuts.

import t, { type Test } from 'tap'
import { machineKinds, machineParts } from '../../scripts/lab/machines.ts'
import { openLab } from '../support/lab.ts'
import { startMachine } from '../support/machines/machine.ts'
import { awaitPage, freshPackage, patience, startNotes } from '../support/machines/machine-story.ts'
import {
  containerOf,
  createPage,
  executablesOn,
  loadPageImage,
  openUpgradeSite,
  skipReasonOf,
  type UpgradeSite,
  writeExecutable,
} from '../support/machines/upgrade-site.ts'
import { waitFor } from '../support/wait.ts'

const brokenFiles = [
  { fault: 'crash', what: 'crashes', reason: /Rolled back: the new agent exited or was killed/ },
  { fault: 'hang', what: 'hangs', reason: /Rolled back: the new agent hung/ },
  { fault: 'exit', what: 'exits', reason: /Rolled back: the new agent exited or was killed/ },
] as const

for (const name of ['debian', 'sysvinit', 'selinux', 'docker'] as const) {
  await t.test(machineKinds[name].about, { skip: skipReasonOf(name) }, async (t) => {
    const note = startNotes(t)
    const site = await openUpgradeSite(t, name)
    const { lab, manager, machine } = site
    const container = await containerOf(machine)
    const tasks = (): Promise<string> => manager.mustCli('service', 'ps', '--quiet', 'web-fe')
    const firstTasks = await tasks()
    const good = await writeExecutable(lab, 2)
    const files = { '': good.sha256, '.old': site.first.sha256 }
    note('the machine serves the page')

    /** Runs a test during which no connection may fail and no container may be replaced. */
    const test = (title: string, act: (t: Test) => Promise<unknown>): Promise<unknown> =>
      t.test(title, async (t) => {
        const stop = startClient(site)
        await act(t).catch((error: Error) => t.error(error))
        await awaitPage(lab, machine)
        const { sent, lost, slowestMs } = await stop()
        note(`${sent} connections, of which the slowest took ${slowestMs.toFixed(0)} ms`)
        t.strictSame(lost, [], 'no connection has failed')
        t.equal(await containerOf(machine), container, 'the container still runs')
        t.equal(await tasks(), firstTasks, 'no task was replaced')
        if (!t.passing()) t.comment(await site.describe())
      })

    await test('a good file is installed by the same process', async (t) => {
      const pid = await daemonPid(site)
      await site.start(good, '30s')
      t.match(await site.awaitResult(), { State: /^done$/, To: good.version })
      t.strictSame(await executablesOn(machine), files)
      t.equal(await daemonPid(site), pid)
      t.equal(await machine.must(`cat /proc/${pid}/comm`), 'agent')
    })

    for (const [index, { fault, what, reason }] of brokenFiles.entries()) {
      await test(`a file that ${what} is rolled back`, async (t) => {
        await site.start(await writeExecutable(lab, 3 + index, { fault }))
        t.match(await site.awaitResult(), { State: /^failed$/, Message: reason })
        t.strictSame(await executablesOn(machine), files)
        t.match((await manager.cli('status')).stdout, 'is paused')
        await manager.mustCli('upgrade', '--cancel')
      })
    }

    // A crash is not announced, and an emulated agent needs much longer than three heartbeats to start.
    const slowHeartbeat = ['swarm', 'update', '--dispatcher-heartbeat', '1m']
    const restarts =
      name === 'sysvinit'
        ? ['agent restart', 'service skep restart']
        : [
            'systemctl reload skep',
            'systemctl restart skep',
            'kill -9 $(cat /var/lib/skep/agent.pid)',
          ]
    for (const line of restarts) {
      if (line.startsWith('kill')) await manager.mustCli(...slowHeartbeat)
      await test(`the traffic process serves on during "${line}"`, async (t) => {
        const traffic = (): Promise<string> =>
          machine.must('pgrep --newest -u 65529 -x skep-traffic')
        const pid = await traffic()
        const started = async (): Promise<string> =>
          await machine.must(`agent node logs self | grep -F agent.started | tail -n 1`)
        const before = await started()
        await machine.must(line)
        await waitFor(
          { what: 'next agent', ...patience },
          async () => !['', before].includes(await started()),
        )
        t.equal(await traffic(), pid)
      })
    }
  })
}

await t.test(
  'the Debian package on a single manager',
  { skip: skipReasonOf('debian') },
  async (t) => {
    const note = startNotes(t)
    const [deb, parts] = [await freshPackage('x64'), await machineParts('debian')]
    const lab = await openLab({ hosts: 0 })
    t.teardown(() => lab.close())
    const machine = await startMachine(lab, { number: 1, parts })
    await machine.copy(deb, 'skep.deb')
    await machine.must('apt-get install --yes ./skep.deb && agent init')
    await loadPageImage(lab, machine)
    await machine.must(`agent ${createPage}`)
    await awaitPage(lab, machine)
    const container = await containerOf(machine)
    const packaged = await executablesOn(machine, '/usr/bin/agent')
    const good = await writeExecutable(lab, 2)
    const files = { '': good.sha256, '.old': packaged[''] }
    note('the package is installed')

    await t.test('the packaged executable is upgraded without dpkg', async (t) => {
      await machine.copy(good.path, 'next')
      t.match(await machine.must('agent upgrade --monitor 1s next'), 'The upgrade is complete')
      t.strictSame(await executablesOn(machine, '/usr/bin/agent'), files)
      t.equal(await containerOf(machine), container)
      t.equal(await machine.must('dpkg --audit'), '')
      note('upgraded')
    })

    await t.test('an older package is refused and changes nothing', async (t) => {
      const { code, stderr } = await machine.run('dpkg --install skep.deb')
      t.not(code, 0)
      t.match(stderr, `upgraded to version ${good.version}, which is newer than this package`)
      t.strictSame(await executablesOn(machine, '/usr/bin/agent'), files)
      t.equal(await machine.must('dpkg --audit; systemctl is-active skep'), 'active')
      t.equal(await containerOf(machine), container)
    })

    await t.test('removing the package removes every executable', async (t) => {
      await machine.must('apt-get remove --yes skep')
      t.equal(await machine.must('find /usr/bin -name "agent*"'), '')
      t.equal((await machine.run('pgrep -l "^(agent|skep|httpd)"')).stdout, '')
      note('removed')
    })
  },
)

function daemonPid({ machine }: UpgradeSite): Promise<string> {
  return machine.must('cat /var/lib/skep/agent.pid')
}

interface Connections {
  readonly sent: number
  readonly lost: readonly string[]
  readonly slowestMs: number
}

/**
 * Opens a connection every two seconds, and returns a function that stops and reports. An emulated
 * machine needs minutes to replace an agent that hangs, so each connection waits for that long.
 */
function startClient({ lab, machine }: UpgradeSite): () => Promise<Connections> {
  const curl = ['curl', '--silent', '--show-error', '--fail', `http://${machine.address}:8080/`]
  const fetchPage = async (): Promise<{ readonly error?: string; readonly ms: number }> => {
    const from = performance.now()
    const { code, stderr } = await lab.runOnSwitch(curl, patience.timeoutMs)
    const ms = performance.now() - from
    return code === 0 ? { ms } : { ms, error: `${new Date().toISOString()} ${stderr.trim()}` }
  }
  const requests = [fetchPage()]
  const timer = setInterval(() => requests.push(fetchPage()), 2_000).unref()
  return async () => {
    clearInterval(timer)
    const results = await Promise.all(requests)
    return {
      sent: results.length,
      lost: results.flatMap(({ error }) => error ?? []),
      slowestMs: Math.max(...results.map(({ ms }) => ms)),
    }
  }
}
