// Tests when a shortage of memory and an OOM kill become findings. The real kernel is used in
// test/machines/small-machines.test.ts and test/machines/reserve.test.ts.

import t from 'tap'
import { trackErrors } from '../../../agent/doctor/logged-errors.ts'
import { watchMemory } from '../../../agent/doctor/memory-watch.ts'
import { type OomKill, parseOomKill } from '../../../net/linux/oom-kills.ts'

const hourMs = 3_600_000
const killed = 'the machine ran out of memory, and the kernel killed a process'

function open(totalBytes = 220e6, containers?: Parameters<typeof watchMemory>[2]) {
  const machine = { nowMs: hourMs, availableBytes: totalBytes, kills: [] as OomKill[], reads: 0 }
  const errors = trackErrors(() => undefined, { steadyMs: () => machine.nowMs })
  const check = watchMemory(
    errors.log,
    {
      nowMs: () => machine.nowMs,
      availableBytes: () => machine.availableBytes,
      totalBytes: () => totalBytes,
      countKills: () => machine.kills.length,
      readKills: () => {
        machine.reads++
        return machine.kills
      },
    },
    containers,
  )
  const textsAfter = (ms: number): string[] => {
    machine.nowMs += ms
    check()
    return errors.findings().map(({ text }) => text)
  }
  const kill = (name: string, { agoMs = 0, isAtLimit = false } = {}): void => {
    machine.kills.push({ atMs: machine.nowMs - agoMs, pid: 7, name, isAtLimit })
  }
  return { machine, textsAfter, kill }
}

t.test('a new agent reports only the kills of the last ten minutes', async (t) => {
  const { textsAfter, kill } = open()
  kill('old', { agoMs: 11 * 60_000 })
  kill('agent', { agoMs: 2_000 })
  t.same(textsAfter(0), [`${killed}: agent (PID 7)`])
  t.same(textsAfter(10 * 60_000), [])
})

t.test(
  "a kill at a container's own limit is not reported, and repeats no other kill",
  async (t) => {
    const { machine, textsAfter, kill } = open()
    kill('old', { agoMs: 11 * 60_000 })
    t.same(textsAfter(0), [])
    kill('limited', { isAtLimit: true })
    t.same(textsAfter(30_000), [])
    textsAfter(30_000)
    t.equal(machine.reads, 2, "the kernel's log is read only after a kill")
  },
)

t.test("a new kill is reported even if the clock of the kernel's log has drifted", async (t) => {
  const { textsAfter, kill } = open()
  t.same(textsAfter(0), [])
  kill('postgres', { agoMs: hourMs / 2 })
  t.same(textsAfter(30_000), [`${killed}: postgres (PID 7)`])
})

t.test('a lasting shortage is reported until memory is clearly available again', async (t) => {
  for (const [totalBytes, limitMb] of [
    [220e6, 22],
    [64e9, 100],
  ] as const) {
    const { machine, textsAfter } = open(totalBytes)
    const textsWith = (availableMb: number): string[] => {
      machine.availableBytes = availableMb * 1e6
      return textsAfter(30_000)
    }
    const low = [
      `the machine is low on memory, so its programs may stall or be killed: less than ${limitMb} MB is available`,
    ]
    t.same([limitMb - 1, limitMb, limitMb - 1].map(textsWith), [[], [], []], 'brief shortages')
    t.same([limitMb - 1, limitMb + 1, 2 * limitMb].map(textsWith), [low, low, []])
  }
})

t.test(
  'a shortage among the containers names the largest one, and a kill its victim',
  async (t) => {
    const share = { limit: 80e6, used: 70e6 }
    const { machine, textsAfter } = open(220e6, {
      memoryShare: () => share,
      describeLargest: () => 'container hog uses the most (70 MB)',
      nameOf: () => 'hog',
    })
    t.same([textsAfter(0), textsAfter(30_000)], [[], []])
    share.used = 75e6
    textsAfter(30_000)
    t.match(textsAfter(30_000), [/less than 8 MB is available to containers, and container hog/])
    share.used = 5e6
    machine.kills.push({
      atMs: machine.nowMs,
      pid: 7,
      name: 'awk',
      isAtLimit: false,
      containerId: 'a',
    })
    t.same(textsAfter(30_000), [`${killed}: awk (PID 7) in container hog`])
  },
)

t.test(
  "the summary before a kill identifies the container and the containers' limit",
  async (t) => {
    const containerId = 'ab'.repeat(32)
    const record = '3,9,2500,-;Memory cgroup out of memory: Killed process 41 (a) total-vm:9kB'
    const parse = (limited: string, own: string, pid = 41) =>
      parseOomKill(
        record,
        `6,8,2400,-;oom-kill:constraint=CONSTRAINT_MEMCG,oom_memcg=${limited},task_memcg=${own},task=a,pid=${pid},uid=0`,
      )
    const [own, docker] = [`/skep/${containerId}`, `/system.slice/docker-${containerId}.scope`]
    t.match(parse('/skep', own), { isAtLimit: false, containerId })
    t.match(parse(own, own), { isAtLimit: true, containerId })
    t.match(parse(docker, docker), { isAtLimit: true, containerId })
    t.strictSame(parse('/skep', own, 40), { atMs: 2.5, pid: 41, name: 'a', isAtLimit: true })
  },
)

t.test("only the kernel's own records of a kill are parsed", async (t) => {
  const sizes = 'total-vm:9kB, anon-rss:8kB, file-rss:0kB, shmem-rss:0kB, UID:0 oom_score_adj:0\n'
  const cases: readonly (readonly [string, Partial<OomKill> | undefined])[] = [
    ['3,9,2500,-;Out of memory: Killed process 41 (a) (b)', { name: 'a) (b', isAtLimit: false }],
    [
      '3,9,2500,-,caller=T1;Out of memory (oom_kill_allocating_task): Killed process 41 (a)',
      { name: 'a', isAtLimit: false },
    ],
    [
      '3,9,2500,-;Memory cgroup out of memory: Killed process 41 (a)',
      { name: 'a', isAtLimit: true },
    ],
    ['11,9,2500,-;Out of memory: Killed process 41 (a)', undefined],
    ['6,9,2500,-;audit: Out of memory: Killed process 41 (a)', undefined],
  ]
  for (const [text, kill] of cases) {
    t.strictSame(parseOomKill(`${text} ${sizes}`), kill && { atMs: 2.5, pid: 41, ...kill }, text)
  }
})
