// Runs the suggested firewall command in a shell, with a function in place of the firewall's program.

import { execFileSync } from 'node:child_process'
import t from 'tap'
import { commandForAll } from '../../../agent/daemon/firewall-watch.ts'

function openWithSuggestion(ports: readonly number[]) {
  const command = commandForAll(
    ports.map((port) => ({ port, command: `open --port=${port}/tcp; open udp ${port}` })),
  )
  const output = execFileSync('sh', ['-c', `open() { echo "$@"; }; ${command}`], {
    encoding: 'utf8',
  })
  const portsOf = (pattern: RegExp): number[] => (output.match(pattern) ?? []).map(Number)
  return { command, tcp: portsOf(/\d+(?=\/tcp)/g), udp: portsOf(/(?<=udp )\d+/g) }
}

const series = (length: number, step: number): number[] =>
  Array.from({ length }, (_, index) => 10_000 + index * step)

t.test('the suggested command opens every blocked port, and no other', async (t) => {
  for (const ports of [[80], [8080, 80, 8081, 443], [80, ...series(1_000, 1)], series(100, 2)]) {
    const { command, tcp, udp } = openWithSuggestion(ports)
    const sorted = ports.toSorted((a, b) => a - b)
    t.same([tcp, udp], [sorted, sorted])
    t.ok(command.length <= 1_024)
  }
})

t.test('a command that would be too long says how many ports it leaves out', async (t) => {
  const { command, tcp } = openWithSuggestion(series(500, 2))
  t.ok(command.length <= 1_024)
  t.match(command, new RegExp(`then shows a command for ${500 - tcp.length} more$`))
})
