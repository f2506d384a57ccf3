// Builds the executable for arm64 and runs it under an emulator.

import { spawnSync } from 'node:child_process'
import { readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { emulatorOf } from '../../scripts/build/build.ts'
import { checkArm64 } from '../../scripts/build/check-arm64.ts'
import { hiddenWrites, Image } from '../../scripts/build/elf.ts'
import { compareIcu } from './icu-comparison.ts'
import { build, bytesMax, root } from './run-build.ts'

/** Returns the reason why arm64 programs cannot be emulated here, or false if they can. */
function reasonToSkip(): string | false {
  if (process.arch !== 'x64') return 'this machine is arm64, so dist/agent is tested natively'
  if (process.getuid?.() !== 0) return 'needs root to create a lab host'
  const qemu = spawnSync('qemu-aarch64-static', ['--version'])
  return qemu.status === 0 ? false : 'needs the package qemu-user-static'
}

t.test('dist/agent-arm64 runs under emulation', { skip: reasonToSkip() }, async (t) => {
  const built = build('arm64')
  t.equal(built.status, 0, built.output)
  t.ok(statSync(join(root, 'dist/agent-arm64')).size <= bytesMax)
  const elf = new Image(readFileSync(join(root, 'dist/agent-arm64')))
  t.same(hiddenWrites(elf), [], 'the segment layout also works with 16 kB and 64 kB pages')
  const check = await checkArm64()
  t.match(check.version, /^\S+/)
  if (check.absent.length === 0) t.match(check.nodes, 'Leader')
  else t.comment(`not in this build: ${check.absent.join(', ')}`)
})

t.test(
  'the trimmed ICU data of arm64 gives the same results',
  { skip: reasonToSkip() },
  async (t) => compareIcu(t, 'arm64', await emulatorOf('arm64')),
)
