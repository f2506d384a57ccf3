// Tests loading the profile with a fake parser, because few test machines have AppArmor.

import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import {
  type AppArmor,
  openAppArmor,
} from '../../../../../agent/containers/runtime/security/apparmor.ts'

interface TestHost {
  readonly appArmor: AppArmor
  readonly profilesPath: string
  readonly clock: { nowMs: number }
  readonly logged: readonly string[]
  /** How often the parser has run. */
  readonly tries: () => number
}

/**
 * Creates a host whose parser reads the profile and then runs the shell commands in `words`.
 * $PROFILES is the kernel's list of profiles.
 */
function openHost(t: Test, words: string): TestHost {
  const directory = mkdtempSync(join(tmpdir(), 'skep-apparmor-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  const [parser, profilesPath, tried] = ['parser', 'profiles', 'tried'].map((name) =>
    join(directory, name),
  ) as [string, string, string]
  const script = `#!/bin/sh\nPROFILES=${profilesPath}\ncat >/dev/null\ntrap 'echo >>${tried}' EXIT\n${words}\n`
  writeFileSync(parser, script, { mode: 0o755 })
  const clock = { nowMs: 0 }
  const logged: string[] = []
  const appArmor = openAppArmor(
    {
      clock: { steadyMs: () => clock.nowMs },
      log: (_level, event, fields) => void logged.push(`${event} ${JSON.stringify(fields)}`),
    },
    { isOn: true, attributes: 'attr', profilesPath, parser },
  )
  const tries = (): number => (existsSync(tried) ? readFileSync(tried, 'utf8').length : 0)
  return { appArmor, profilesPath, clock, logged, tries }
}

const wish = { isPrivileged: false }

async function profileOf(appArmor: AppArmor, config: Parameters<AppArmor['profileOf']>[0] = wish) {
  await appArmor.prepare()
  return appArmor.profileOf(config)
}

t.test('a profile that cannot be loaded delays only one container start', async (t) => {
  const { appArmor, clock, logged, tries } = openHost(t, 'echo no such abi >&2; exit 1')
  for (let start = 0; start < 5; start++) t.equal(await profileOf(appArmor), undefined)
  t.equal(tries(), 1)
  t.equal(appArmor.lack(), 'not confined by an AppArmor profile: no such abi')
  clock.nowMs += 60_000
  for (let start = 0; start < 5; start++) await profileOf(appArmor)
  t.equal(tries(), 2)
  t.same(logged, ['apparmor.not-loaded {"error":"no such abi"}'])
})

t.test('a parser that fails without output is reported with its exit code', async (t) => {
  const { appArmor } = openHost(t, 'exit 3')
  await appArmor.prepare()
  t.match(appArmor.lack(), /apparmor_parser exited with code 3$/)
})

t.test('a profile that was unloaded is loaded again', async (t) => {
  const { appArmor, profilesPath, tries } = openHost(t, 'echo "skep-default (enforce)" >$PROFILES')
  const confined = { name: 'skep-default', directory: '/proc/self/attr' }
  t.same(await profileOf(appArmor), confined)
  t.same(await profileOf(appArmor, { ...wish, appArmorProfile: 'docker-default' }), confined)
  t.match(await profileOf(appArmor, { isPrivileged: true }), { name: 'unconfined' })
  t.equal(tries(), 1)
  rmSync(profilesPath)
  t.same(await profileOf(appArmor), confined)
  t.equal(tries(), 2)
  t.equal(appArmor.lack(), undefined)
})
