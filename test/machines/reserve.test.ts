// Tests the agent's reserve under systemd with cgroup v2. A worker with 256 MB of RAM, one CPU and the
// read speed of an SD card serves a page, while containers without limits take its CPU, its processes
// and its memory. The test prints how long requests for the page have waited.

import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { machineParts, withMemory } from '../../scripts/lab/machines.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { type Machine, startMachine } from '../support/machines/machine.ts'
import { awaitPage, patience, startNotes } from '../support/machines/machine-story.ts'
import { openSlowWorkerSetup } from '../support/machines/slow-worker.ts'
import {
  containerOf,
  createPage,
  installedPath,
  skipReasonOf,
} from '../support/machines/upgrade-site.ts'
import { waitFor } from '../support/wait.ts'

const web = 'nigelpoulton/ddd-web:1.0'
const spin = 'while :; do :; done'
const scripts = {
  spinner: `for i in 1 2 3; do (${spin}) & done; ${spin}`,
  // The first process adopts the orphans, and never collects them.
  forker: '(while :; do (true &); done) & exec sleep 1000000',
  leaker: `exec awk 'BEGIN { for (;;) { a[i++] = sprintf("%1000000d", i); system("sleep 0.5") } }'`,
} as const
/** The agent needs up to two of its checks to find a shortage. */
const quietMs = 25_000

t.test(
  "containers cannot take the agent's reserve",
  { skip: skipReasonOf('debian') },
  async (t) => {
    const [agent, parts] = [await freshAgent(), withMemory(await machineParts('debian'), 256)]
    const lab = await openLab({ hosts: 1 })
    t.teardown(() => lab.close())
    const note = startNotes(t)
    const { leader, token, images } = await openSlowWorkerSetup(lab, agent)
    const machine = await startMachine(lab, { number: 1, parts })
    await machine.copy(agent, installedPath)
    await machine.copy(images, 'images.tar')
    await waitFor({ what: 'join', ...patience }, () => machine.must(`agent join ${token}`))
    await machine.must('agent image load -i images.tar')
    await leader.mustCli(...createPage.split(' '))
    await awaitPage(lab, machine)
    await machine.must(`systemctl set-property --runtime system.slice IOReadBandwidthMax='/dev/vda 20M'
    cat /sys/fs/cgroup/system.slice/io.max >/sys/fs/cgroup/skep/io.max`)
    note(
      await machine.must('cd /sys/fs/cgroup/skep; grep . memory.max pids.max cpu.weight; free -m'),
    )

    const survivors = async (): Promise<string> =>
      `${await machine.must('systemctl show skep -p MainPID')} ${await containerOf(machine)}`
    const survivorsBefore = await survivors()
    const status = async (): Promise<string> => (await leader.cli('status')).stdout
    const awaitStatus = async (what: string, isMet: (text: string) => boolean): Promise<void> => {
      const wait = { what, ...patience, describe: status }
      note(await waitFor(wait, () => status().then((text) => isMet(text) && text)))
      t.pass(`the status shows ${what}`)
    }
    const awaitReport = (report: RegExp): Promise<void> =>
      awaitStatus(report.source, (text) => report.test(text))
    const start = (name: keyof typeof scripts): Promise<string> =>
      leader.mustCli(
        ...['service', 'create', '--detach', '--name', name, '--restart-condition', 'none'],
        ...['--stop-grace-period', '1s', web, 'sh', '-c', scripts[name]],
      )
    const remove = async (name: keyof typeof scripts): Promise<void> => {
      await leader.mustCli('service', 'rm', name)
      await awaitStatus(`no shortage after the removal of ${name}`, (text) => !text.includes('m1:'))
    }
    const whileServing = async (what: string, act: () => Promise<unknown>): Promise<void> => {
      const { count, longestSeconds, failures } = await probePage(lab, machine, act())
      note(`${what}: the slowest of ${count} requests took ${longestSeconds.toFixed(2)} s`)
      t.strictSame(failures, [], `${what}: the page was served`)
    }

    // The first requests are slow, because qemu has yet to translate their code.
    await whileServing('warm-up', () => sleep(10_000))
    await whileServing('no load', () => sleep(10_000))

    await whileServing('busy CPU', async () => {
      await start('spinner')
      await sleep(quietMs)
      t.notMatch(await status(), 'm1:', 'a busy container is not a problem')
    })
    const percent = await measureContainersCpu(machine)
    note(`beside a busy program in the agent's slice, containers got ${percent}% of the CPU`)
    t.equal(await machine.must('cat /sys/fs/cgroup/skep/cpu.weight'), '25', 'the weight is set')
    await remove('spinner')

    await whileServing('process leak', async () => {
      await start('forker')
      await awaitReport(/m1: a container cannot start more processes.*\scontainer forker\./s)
    })
    await remove('forker')

    await whileServing('memory leak', async () => {
      await start('leaker')
      await awaitReport(
        /m1: the machine ran out of memory.*\sawk \(PID \d+\) in container leaker\./s,
      )
    })
    const kills = await machine.must('dmesg | grep -o "oom-kill:.*"')
    t.match(kills, /^[^\n]*oom_memcg=\/skep,[^\n]*$/, "the only kill was at the containers' limit")
    t.equal(await survivors(), survivorsBefore, 'the agent and the other container have survived')
  },
)

/** Returns the containers' percentage of the CPU time while a program in system.slice is busy. */
async function measureContainersCpu(machine: Machine): Promise<number> {
  const read =
    'grep -h ^usage_usec /sys/fs/cgroup/skep/cpu.stat /sys/fs/cgroup/system.slice/cpu.stat'
  const script = `${read}; timeout 5 sh -c "${spin}"; ${read}`
  const output = await machine.must(`systemd-run -q --wait --pipe sh -c '${script}'`)
  const [containersBefore = 0, systemBefore = 0, containers = 0, system = 0] =
    output.match(/\d+/g)?.map(Number) ?? []
  const usedUs = containers - containersBefore
  return Math.round((100 * usedUs) / (usedUs + system - systemBefore))
}

/** Requests the page through its published port, four times a second, until `work` has ended. */
async function probePage(lab: Lab, { address }: Machine, work: Promise<unknown>) {
  const curl = ['curl', '-sfS', '--noproxy', '*', '-o', '/dev/null', '-w', '%{time_total}']
  const result = { count: 0, longestSeconds: 0, failures: [] as string[] }
  const ended = work.then(() => true)
  while (!(await Promise.race([ended, sleep(250, false)]))) {
    const { code, stdout, stderr } = await lab.runOnSwitch([...curl, `http://${address}:8080/`])
    if (code !== 0) result.failures.push(stderr)
    result.count++
    result.longestSeconds = Math.max(result.longestSeconds, Number(stdout))
  }
  return result
}
