// The machine code that is stored as hexadecimal in the sources equals the output of the assembler for its .s files.

import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { targets } from '../../agent/containers/runtime/launcher/syscall-program.ts'
import { batchCode } from '../../net/native/syscall-batch.ts'
import { architectures, isInstalled, must } from '../../scripts/build/node-binary.ts'
import { machines } from '../../scripts/build/own-atomics.ts'
import { scratchDirectory } from '../support/scratch.ts'

const root = join(import.meta.dirname, '../..')

/** The stored code, by the path of its source without the suffix `.ARCH.s`. */
const storedCode = {
  'agent/containers/runtime/launcher/syscall-program': (arch) => targets[arch].code,
  'net/native/syscall-batch': (arch) => batchCode[arch],
  'scripts/build/own-atomics': (arch) => machines[arch].code,
}

const binutils = {
  x64: { prefix: 'x86_64-linux-gnu-', debianPackage: 'binutils-x86-64-linux-gnu' },
  arm64: { prefix: 'aarch64-linux-gnu-', debianPackage: 'binutils-aarch64-linux-gnu' },
}

/** Returns the prefix of the binutils programs for the architecture, or undefined if they are not installed. */
async function findPrefix(arch: keyof typeof binutils): Promise<string | undefined> {
  const { prefix } = binutils[arch]
  if (await isInstalled(`${prefix}as`)) return prefix
  return arch === process.arch && (await isInstalled('as')) ? '' : undefined
}

t.test('every assembler source is compared, and exists for both architectures', async (t) => {
  const expected = Object.keys(storedCode).flatMap((name) =>
    architectures.map((arch) => `${name}.${arch}.s`),
  )
  t.same(globSync('{agent,core,net,scripts}/**/*.s', { cwd: root }).sort(), expected.sort())
})

for (const arch of architectures) {
  const prefix = await findPrefix(arch)
  const skip = prefix === undefined && `needs the package ${binutils[arch].debianPackage}`
  t.test(`the machine code for ${arch} matches its assembler sources`, { skip }, async (t) => {
    const directory = scratchDirectory(t)
    const [object, binary] = [join(directory, 'code.o'), join(directory, 'code.bin')]
    for (const [name, codeOf] of Object.entries(storedCode)) {
      const source = `${name}.${arch}.s`
      await must(`${prefix}as`, ['--fatal-warnings', '-o', object, join(root, source)])
      await must(`${prefix}objcopy`, ['-O', 'binary', '--only-section=.text', object, binary])
      t.equal(codeOf(arch), readFileSync(binary, 'hex'), `${name}.ts has the bytes of ${source}`)
    }
  })
}
