// Compares a Node whose ICU data was trimmed with the unmodified Node that runs the test. The agent's
// executable cannot be used for this, because it runs no scripts.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Test } from 'tap'
import { type Architecture, must, strippedNode } from '../../scripts/build/node-binary.ts'
import { trimIcu } from '../../scripts/build/trim-icu.ts'
import { scratchDirectory } from '../support/scratch.ts'

const program = join(import.meta.dirname, 'icu-results.program.ts')

/** These locales have their own calendars, digits, cases or sort orders, or do not exist. */
const environments = [
  { LANG: 'C', TZ: 'Europe/Berlin' },
  { LANG: 'tr_TR.ISO-8859-9', TZ: ':/etc/localtime' },
  { LC_ALL: 'th_TH.UTF-8', TZ: 'Asia/Kathmandu' },
  { LC_ALL: 'fa_IR', TZ: 'CET-1CEST,M3.5.0,M10.5.0/3' },
  { LANG: 'zh_TW.Big5', LC_MESSAGES: 'sv_SE@euro', TZ: 'Australia/Lord_Howe' },
  { LC_ALL: 'xx_YY.unknown', TZ: 'No/Zone' },
]

export async function compareIcu(
  t: Test,
  arch: Architecture,
  emulator: readonly string[] = [],
): Promise<void> {
  const path = join(scratchDirectory(t), 'node')
  writeFileSync(path, trimIcu(readFileSync(await strippedNode(arch))), { mode: 0o755 })
  const [command = path, ...prefix] = [...emulator, path]
  for (const [index, own] of environments.entries()) {
    const args = [program, index === 0 ? 'all' : 'samples']
    const env = { PATH: process.env['PATH'], ...own }
    const [found, wanted] = await Promise.all([
      must(command, [...prefix, ...args], env),
      must(process.execPath, args, env),
    ])
    t.equal(found, wanted, `${wanted.split('\n').length} results with ${JSON.stringify(own)}`)
  }
}
