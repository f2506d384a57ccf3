// Follows the README on three virtual machines that have 256 MB of RAM and no swap, with 20 services.
// The cluster then endures churn, during which the kernel must not kill any process for lack of memory.
//
// `make machines` runs this test. CHURN_MINUTES (default 30) sets the duration of the churn.
// As in the README, two machines join as workers. With ROLE=manager, they join as managers.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { machineParts, withMemory } from '../../scripts/lab/machines.ts'
import { type Lab, openLab } from '../support/lab.ts'
import { type Machine, startMachine } from '../support/machines/machine.ts'
import {
  addPageDomain,
  awaitNamedPage,
  awaitPage,
  patience,
  startNotes,
  waitMs,
} from '../support/machines/machine-story.ts'
import { installedPath, loadPageImage, skipReasonOf } from '../support/machines/upgrade-site.ts'
import { waitFor } from '../support/wait.ts'

const churnMs = 60_000 * Number(process.env['CHURN_MINUTES'] ?? 30)
const role = process.env['ROLE'] ?? 'worker'
const web = 'nigelpoulton/ddd-web:1.0'
/** With `web-fe`, the cluster has 20 services. */
const stackServices = 19

/**
 * Appends the available memory, the agent's anonymous memory (both in kB) and the number of OOM kills
 * since the boot to a file every second. It uses only shell builtins, which need no additional memory.
 */
const sampler = `while sleep 1; do
  while read -r name value _; do [ $name = MemAvailable: ] && available=$value && break; done </proc/meminfo
  while read -r name value; do [ $name = oom_kill ] && kills=$value && break; done </proc/vmstat
  agent=0
  read -r pid </var/lib/skep/agent.pid
  while read -r name value _; do [ $name = RssAnon: ] && agent=$value && break; done </proc/$pid/status
  echo $available $agent $kills >>/root/samples
done 2>/dev/null`

t.setTimeout(0) // The test runner's time limit still applies.

t.test('three machines with 256 MB of RAM', { skip: skipReasonOf('debian') }, async (t) => {
  const parts = withMemory(await machineParts('debian'), 256)
  const lab = await openLab({ hosts: 0 })
  t.teardown(() => lab.close())
  const note = startNotes(t)
  const agent = await freshAgent()
  const prepare = async (number: number): Promise<Machine> => {
    const machine = await startMachine(lab, { number, parts })
    await machine.copy(agent, installedPath)
    await startSampler(machine)
    return machine
  }
  const machines = await Promise.all([prepare(1), prepare(2), prepare(3)])
  const [first, ...others] = machines

  /** Reports the memory usage since the previous call, and checks that no process was killed. */
  const checkMemory = async (step: string): Promise<void> => {
    for (const machine of machines) {
      const lines = await machine.must('mv samples taken && cat taken')
      const samples = lines.split('\n').map((line) => line.split(' ').map(Number))
      const column = (at: number): number[] => samples.map((sample) => sample[at] ?? Number.NaN)
      const megabytes = (kB: number): string => (kB * 0.001024).toFixed(0)
      const [available, peak] = [Math.min(...column(0)), Math.max(...column(1))].map(megabytes)
      note(`${machine.name}: at least ${available} MB available, agent at most ${peak} MB`)
      t.equal(Math.max(...column(2)), 0, `${step}: ${machine.name} had no OOM kill`)
    }
  }
  const awaitHealthy = async (): Promise<void> => {
    await waitFor({ what: 'a healthy cluster', ...patience, everyMs: 5_000 }, async () => {
      const counts = (await first.must("agent service ls --format '{{.Replicas}}'")).split('\n')
      if (counts.length !== stackServices + 1 || counts.some((line) => !/^(\d+)\/\1$/.test(line))) {
        throw new Error(counts.join(' '))
      }
      return await first.must('agent status')
    })
    for (const machine of machines) await awaitPage(lab, machine)
  }

  await first.must('agent init')
  await loadPageImage(lab, first)
  await first.must(`agent service create --name web-fe --replicas 3 -p 8080:8080 ${web}`)
  const token = await first.must(`agent token ${role} --quiet`)
  for (const machine of others) await machine.must(`agent join ${token}`)
  await first.copy(writeStackFile(lab), 'compose.yaml')
  await first.must('agent stack deploy --detach=false site')
  await addPageDomain(first)
  for (const machine of machines) await awaitNamedPage(lab, machine, first)
  await awaitHealthy()
  await checkMemory('deployment')

  const agents = (): Promise<string[]> =>
    Promise.all(machines.map((machine) => machine.must('systemctl show skep -p MainPID')))
  const agentsBefore = await agents()
  const endMs = performance.now() + churnMs
  await first.must(
    `agent service create --detach --name crash --network site_default \\
      ${web} sh -c 'sleep 30; echo bye; exit 1'`,
  )
  // The kinds take turns, because each emulated machine has the speed of a twentieth of a core.
  const failures: string[] = []
  for (let round = 0; performance.now() < endMs; round++) {
    for (const act of Object.values(kindsOfChurn(lab, machines))) {
      await act(round).catch((error: Error) => failures.push(error.message))
    }
    note(`round ${round} of the churn has ended, with ${failures.length} failures so far`)
  }
  t.strictSame(failures, [], 'all commands and requests succeeded')
  await first.must('agent service rm crash')
  await awaitHealthy()
  t.strictSame(await agents(), agentsBefore, 'no agent was restarted')
  await checkMemory('churn')

  const [limited, exhausted] = others
  await limited.run('systemd-run --wait -p MemoryMax=10M tail /dev/zero')
  await exhausted.run('choom -n 1000 -- tail /dev/zero')
  const status = await waitFor({ what: 'a report', ...patience, everyMs: 5_000 }, async () => {
    const { stdout } = await first.run('agent status')
    return stdout.includes('m3: the machine ran out of memory') && stdout
  })
  t.match(status, 'the kernel killed a process: tail', 'the status reports an OOM kill')
  t.notMatch(status, 'm2: the machine ran out', "a kill at a cgroup's limit is not reported")
})

async function startSampler(machine: Machine): Promise<void> {
  await machine.must(`cat >sampler <<'END'\n${sampler}\nEND\nsystemd-run sh /root/sampler`)
}

function writeStackFile(lab: Lab): string {
  const services = Array.from({ length: stackServices }, (_, at) => [`s${at}`, { image: web }])
  const path = join(lab.directory, 'compose.yaml')
  writeFileSync(path, JSON.stringify({ services: Object.fromEntries(services) }))
  return path
}

/** Returns the kinds of churn. Each function performs one round. */
function kindsOfChurn(
  lab: Lab,
  [first, second, third]: readonly [Machine, Machine, Machine],
): Record<string, (round: number) => Promise<unknown>> {
  return {
    'rolling updates': (round) =>
      first.must(`agent service update --force --quiet site_s${1 + (round % (stackServices - 1))}`),
    'temporary services': (round) =>
      first.must(
        `agent service create --quiet --name t${round} --network site_default \\
          -p ${10_000 + round}:8080 ${web} && agent service rm t${round}`,
      ),
    'execs and abandoned logs': () =>
      first.must(
        'agent exec site_s0.1 true && { timeout 10 agent service logs -f crash; [ $? = 124 ]; }',
      ),
    'HTTPS requests': async () => {
      for (const { address } of [first, second, third]) {
        const { code, stderr } = await lab.runOnSwitch(
          [
            ...['curl', '-skfS', '--fail-early', '--rate', '2/s', '--noproxy', '*', '--http1.1'],
            ...['-H', 'Connection: close', '--resolve', `web.lan:443:${address}`],
            'https://web.lan/?[1-10]',
          ],
          waitMs,
        )
        if (code !== 0) throw new Error(`${address}: ${stderr}`)
      }
    },
  }
}
