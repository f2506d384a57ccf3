// Follows the README on three virtual machines that have 256 MB of RAM and no swap, with 20 services.
// The cluster then endures four kinds of churn. While they take turns, nothing may fail, and the kernel
// must not kill any process for lack of memory. While they run concurrently, no agent may die.
// Finally, the cluster is upgraded.
//
// `make machines` runs this test. CHURN_MINUTES (default 30) and AT_ONCE_MINUTES (default 5) set the
// durations. As in the README, two machines join as workers. With ROLE=manager, they join as managers.
// MACHINE_COUNT=1 or 2 runs fewer machines, each with the same share of the services.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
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
import {
  installedPath,
  loadPageImage,
  skipReasonOf,
  writeExecutable,
} from '../support/machines/upgrade-site.ts'
import { waitFor } from '../support/wait.ts'

const churnMs = 60_000 * Number(process.env['CHURN_MINUTES'] ?? 30)
const atOnceMs = 60_000 * Number(process.env['AT_ONCE_MINUTES'] ?? 5)
const machineCount = Number(process.env['MACHINE_COUNT'] ?? 3)
const role = process.env['ROLE'] ?? 'worker'
const web = 'nigelpoulton/ddd-web:1.0'
/** With `web-fe`, three machines have 20 services. */
const stackServices = Math.round((19 * machineCount) / 3)

/**
 * Appends the available memory, the anonymous memory of the agent and its traffic processes (both in kB) and the number of OOM kills
 * since the boot to a file every second. It uses only shell builtins, which need no additional memory.
 */
const sampler = `while sleep 1; do
  while read -r name value _; do [ $name = MemAvailable: ] && available=$value && break; done </proc/meminfo
  while read -r name value; do [ $name = oom_kill ] && kills=$value && break; done </proc/vmstat
  agent=0
  read -r pid </var/lib/skep/agent.pid
  for file in $pid /run/skep/agent.sock.traffic.*; do
    while read -r name value _; do [ $name = RssAnon: ] && agent=$((agent + value)) && break; done </proc/\${file##*.}/status
  done
  echo $available $agent $kills >>/root/samples
done 2>/dev/null`

t.test('machines with 256 MB of RAM', { skip: skipReasonOf('debian') }, async (t) => {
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
  const machines = await Promise.all([
    prepare(1),
    ...[2, 3].slice(0, machineCount - 1).map(prepare),
  ])
  const [first, ...others] = machines

  /** Prints the memory usage since the previous call, and returns the number of OOM kills. */
  const reportMemory = async (): Promise<number> => {
    let kills = 0
    for (const machine of machines) {
      const lines = await machine.must('mv samples taken && cat taken')
      const samples = lines.split('\n').map((line) => line.split(' ').map(Number))
      const column = (at: number): number[] => samples.map((sample) => sample[at] ?? Number.NaN)
      const megabytes = (kB: number): string => (kB * 0.001024).toFixed(0)
      const [available, peak] = [Math.min(...column(0)), Math.max(...column(1))].map(megabytes)
      note(`${machine.name}: at least ${available} MB available, agent at most ${peak} MB`)
      kills += Math.max(...column(2))
    }
    return kills
  }
  const noteLogs = async (): Promise<void> => {
    for (const machine of machines) note(await machine.must('journalctl -n 150 -o short-monotonic'))
  }
  const awaitServices = async (): Promise<void> => {
    const list = "agent service ls --format '{{.Name}} {{.Replicas}}' | grep -E '^(site|web)'"
    await waitFor({ what: 'running services', ...patience, everyMs: 5_000 }, async () => {
      const counts = (await first.must(list)).split('\n')
      if (counts.length !== stackServices + 1 || counts.some((line) => !/ (\d+)\/\1$/.test(line))) {
        throw new Error(counts.join(' '))
      }
      return true
    })
    for (const machine of machines) await awaitPage(lab, machine)
  }
  const awaitHealthy = async (): Promise<void> => {
    await awaitServices()
    const wait = { what: 'a healthy cluster', ...patience, everyMs: 5_000 }
    await waitFor(wait, () => first.must('agent status'))
  }

  await first.must('agent init')
  await loadPageImage(lab, first)
  await first.must(
    `agent service create --name web-fe --replicas ${machineCount} -p 8080:8080 ${web}`,
  )
  const token = await first.must(`agent token ${role} --quiet`)
  for (const machine of others) await machine.must(`agent join ${token}`)
  await first.copy(writeStackFile(lab), 'compose.yaml')
  await first.must('agent stack deploy --rules swarm --detach=false site')
  await addPageDomain(first)
  for (const machine of machines) await awaitNamedPage(lab, machine, first)
  await awaitHealthy()
  t.equal(await reportMemory(), 0, 'the deployment caused no OOM kill')

  const agents = (): Promise<string[]> =>
    Promise.all(machines.map((machine) => machine.must('systemctl show skep -p MainPID')))
  const agentsBefore = await agents()
  const kinds = Object.entries(kindsOfChurn(lab, machines))
  let round = 0
  /** Runs the lanes at the same time, and the kinds of each lane in turns. Returns the failures. */
  const churn = async (lanes: readonly (typeof kinds)[], ms: number): Promise<string[]> => {
    await first.must(
      `agent service create --detach --name crash --network site_default \\
        ${web} sh -c 'sleep 30; echo bye; exit 1'`,
    )
    const endMs = performance.now() + ms
    const failures: string[] = []
    const runLane = async (lane: typeof kinds): Promise<void> => {
      while (performance.now() < endMs) {
        const number = round++
        for (const [name, act] of lane) {
          await act(number).catch((error: Error) => {
            failures.push(error.message)
            return sleep(patience.everyMs)
          })
          note(`${name}: round ${number} has ended, with ${failures.length} failures so far`)
        }
      }
    }
    await Promise.all(lanes.map(runLane))
    await first.must('agent service rm crash').catch((error: Error) => failures.push(error.message))
    return failures
  }

  if (churnMs > 0) {
    t.strictSame(await churn([kinds], churnMs), [], 'all commands and requests succeeded')
    await awaitHealthy()
    t.strictSame(await agents(), agentsBefore, 'no agent was restarted')
    t.equal(await reportMemory(), 0, 'churn in turns caused no OOM kill')
  }

  // Commands may time out now, because each emulated machine has the speed of a twentieth of a core.
  const lanes = kinds.map((kind) => [kind])
  for (const failure of await churn(lanes, atOnceMs)) note(failure)
  note(`${await reportMemory()} OOM kills\n${(await first.run('agent status')).stdout}`)
  if (!t.strictSame(await agents(), agentsBefore, 'no agent died during concurrent churn')) {
    await noteLogs()
  }
  await awaitServices()

  const next = await writeExecutable(lab, 2)
  await first.copy(next.path, 'next')
  const killsBefore = await reportMemory()
  await first.must('agent upgrade --detach --monitor 5s next')
  const upgrade = await waitFor(
    { what: 'the end of the upgrade', timeoutMs: machineCount * waitMs, everyMs: 15_000 },
    async () =>
      /The upgrade is (complete|paused).*/.exec((await first.run('agent upgrade')).stdout)?.[0],
  )
  const done = new RegExp(`complete: ${machineCount} of ${machineCount} (node is|nodes are) done`)
  if (!t.match(upgrade, done)) await noteLogs()
  await awaitServices()
  t.equal(await reportMemory(), killsBefore, 'the upgrade caused no OOM kill')

  const [limited, exhausted] = others
  if (limited === undefined || exhausted === undefined) return
  await limited.run('systemd-run --wait -p MemoryMax=10M tail /dev/zero')
  await exhausted.run('choom -n 1000 -- tail /dev/zero')
  const status = await waitFor({ what: 'a report', ...patience, everyMs: 5_000 }, async () => {
    const { stdout } = await first.run('agent status')
    return stdout.includes('m3: the machine ran out of memory') && stdout
  })
  t.match(status, /the kernel killed a process:\s+tail/, 'the status reports an OOM kill')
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
  machines: readonly [Machine, ...Machine[]],
): Record<string, (round: number) => Promise<unknown>> {
  const [first] = machines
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
      for (const { address } of machines) {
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
