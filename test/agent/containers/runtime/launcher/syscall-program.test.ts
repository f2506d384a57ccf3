// Runs generated programs that call, compare, branch and fork. The other architecture is tested too
// if an emulator is installed.

import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import {
  failureAddress,
  type Program,
  ProgramBuilder,
} from '../../../../../agent/containers/runtime/launcher/syscall-program.ts'
import type { Processor } from '../../../../../agent/containers/runtime/launcher/syscalls.ts'

const emulator = '/usr/bin/qemu-aarch64-static'

function run(program: Program, processor: Processor): ReturnType<typeof spawnSync> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-program-'))
  try {
    const path = join(directory, 'program')
    writeFileSync(path, program.bytes, { mode: 0o755 })
    return processor === process.arch ? spawnSync(path) : spawnSync(emulator, [path])
  } finally {
    rmSync(directory, { recursive: true })
  }
}

for (const processor of ['x64', 'arm64'] as const) {
  const isForeign = processor !== process.arch
  const skip = isForeign && spawnSync(emulator, ['--version']).status !== 0 && 'no emulator'
  t.test(`instructions run on ${processor}`, { skip }, async (t) => {
    const builder = new ProgramBuilder(processor)
    const [child, same, refused] = [builder.label(), builder.label(), builder.label()]
    const [pid, status, code] = [builder.variable(), builder.space(8), builder.variable()]
    const say = (text: string): void => {
      builder.call('write', [1, builder.bytes(Buffer.from(text)), text.length])
    }
    builder.call('clone', [17, 0, 0, 0, 0], { to: pid, onZero: child })
    builder.call('wait4', [pid, status, 0, 0])
    builder.load4(status + 1, { to: code })
    builder.subtract(code, 7, { onZero: same })
    say('another code')
    builder.place(same)
    builder.call('close', [77], { onError: refused, what: 'closing nothing' })
    builder.place(refused)
    builder.call('write', [1, failureAddress, 16])
    builder.call('exit_group', [code])
    builder.place(child)
    say('child')
    builder.call('exit_group', [7])
    builder.place(builder.fault)
    builder.call('exit_group', [99], { onError: 'ignore' })
    const program = builder.build()
    const { status: exitCode, stdout } = run(program, processor)
    const bytes = Buffer.from(stdout)
    t.equal(exitCode, 7)
    t.equal(bytes.toString('latin1', 0, 5), 'child')
    t.equal(program.stepAt(Number(bytes.readBigInt64LE(5))), 'closing nothing')
    t.equal(bytes.readBigInt64LE(13), -9n, 'EBADF')
  })
}

t.test('a string with a NUL byte is rejected', async (t) => {
  t.throws(() => new ProgramBuilder('x64').text('a\0b'), { code: 'invalid-argument' })
})
