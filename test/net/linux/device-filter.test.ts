// Runs the device filter of cgroup v2 in a small interpreter, because many test machines have only
// cgroup v1.

import t from 'tap'
import {
  defaultDeviceRules,
  writtenRules,
} from '../../../agent/containers/runtime/security/devices.ts'
import { encodeRules } from '../../../net/linux/device-filter.ts'

/** Reports whether the program allows an access such as "c 1 3 rw" (struct bpf_cgroup_dev_ctx). */
function allows(program: Buffer, request: string): boolean {
  const [kind, major, minor, letters = ''] = request.split(' ')
  const access = [...letters].reduce((bits, letter) => bits | (1 << 'mrw'.indexOf(letter)), 0)
  const context = [(kind === 'b' ? 1 : 2) | (access << 16), Number(major), Number(minor)]
  const registers: number[] = []
  for (let at = 0; ; at += 8) {
    const code = program.readUInt8(at)
    const [to, from] = [program.readUInt8(at + 1) & 15, program.readUInt8(at + 1) >> 4]
    const [offset, value] = [program.readInt16LE(at + 2), program.readInt32LE(at + 4)]
    const old = registers[to] ?? 0
    if (code === 0x95) return registers[0] === 1
    if (code === 0x61) registers[to] = context[offset / 4] ?? 0
    else if (code === 0xbf) registers[to] = registers[from] ?? 0
    else if (code === 0xb7) registers[to] = value
    else if (code === 0x57) registers[to] = old & value
    else if (code === 0x77) registers[to] = old >>> value
    else if (code === 0x55) at += old === value ? 0 : offset * 8
    else if (code === 0x45) at += (old & value) === 0 ? 0 : offset * 8
    else throw new Error(`unknown opcode ${code}`)
  }
}

t.test('the filter allows what the rules name, and nothing else', async (t) => {
  for (const [rules, allowed, denied] of [
    [[], ['c 1 3 rw', 'b 8 0 m'], ['c 189 0 r', 'b 1 3 r']],
    [['c 189:* rwm'], ['c 189 7 rw'], ['c 188 7 r', 'b 189 7 r']],
    [['b 8:0 r'], ['b 8 0 r'], ['b 8 0 w', 'b 8 0 rw', 'b 8 1 r']],
    [['c *:4 w'], ['c 60 4 w'], ['c 60 4 r', 'c 60 5 w']],
    [['c 60:0 r', 'c 60:0 w'], ['c 60 0 rw'], ['c 60 1 r']],
    [['a *:* rwm'], ['c 60 0 rw', 'b 8 0 rw'], []],
  ] as const) {
    const program = encodeRules([...defaultDeviceRules, ...rules.flatMap(writtenRules)])
    for (const request of allowed) t.ok(allows(program, request), `${rules} allows ${request}`)
    for (const request of denied) t.notOk(allows(program, request), `${rules} denies ${request}`)
  }
})
