// Tests what the agent concludes when it starts after a trial that has no result. The executables
// are small text files.

import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { bootId } from '../../../../agent/base/boot-id.ts'
import { systemClock } from '../../../../agent/base/clock.ts'
import { executablePaths, trialMarkOf } from '../../../../agent/daemon/replace/executable-paths.ts'
import {
  LocalInstallation,
  reachSecondsAfter,
} from '../../../../agent/daemon/replace/installation.ts'
import {
  installNewFile,
  prepareNewFile,
  tidyFiles,
} from '../../../../agent/daemon/replace/installed-files.ts'
import { removeLeftovers } from '../../../../agent/daemon/replace/leftovers.ts'
import { saveRecord, type TrialRecord } from '../../../../agent/daemon/replace/trial-record.ts'
import { recordCrash } from '../../../../agent/storage/crash-record.ts'
import { type Disk, realDisk } from '../../../../agent/storage/disk.ts'
import type { AgentFile } from '../../../../core/object/agent-file.ts'
import { libc } from '../../../../net/native/ffi.ts'
import { sha256 } from '../../../../net/secure/crypto.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

function fileOf(text: string): AgentFile {
  return {
    sha256: Buffer.from(sha256(Buffer.from(text))).toString('hex'),
    sizeBytes: text.length,
    version: '9.0.0',
    commit: 'abc',
    commitSeconds: 1,
    platform: 'amd64',
    stateLevel: 9,
  }
}

/** Creates the files that exist during a trial. */
async function onTrial(t: Test, fields: Partial<TrialRecord> = {}) {
  const state = scratchDirectory(t)
  const bin = join(state, 'bin')
  mkdirSync(bin)
  const paths = executablePaths(join(bin, 'agent'))
  writeFileSync(paths.installedPath, 'old', { mode: 0o750 })
  writeFileSync(paths.newPath, 'new')
  writeFileSync(paths.oldPath, 'older')
  writeFileSync(trialMarkOf(state), '')
  await saveRecord(realDisk, state, {
    id: 'first',
    file: fileOf('new'),
    receivedBytes: 7,
    state: 'running',
    installedPath: paths.installedPath,
    installedLevel: 3,
    bootId: bootId(),
    deadlineBootMs: Math.floor(systemClock.bootMs()) + 3_600_000,
    wasUnlocked: false,
    ...fields,
  })
  const start = (isOnTrial = false): Promise<LocalInstallation> =>
    LocalInstallation.open({
      stateDirectory: state,
      handover: isOnTrial ? { installedPath: paths.installedPath } : undefined,
      stopSecondsMax: 8,
      replace: replaced.resolve,
      hasUnlockKey: () => false,
      onConfirmed: () => undefined,
      clock: systemClock,
      log: () => undefined,
    })
  const replaced = Promise.withResolvers<{ readonly path: string }>()
  const files = () =>
    Object.fromEntries(
      readdirSync(bin).map((name) => [name, readFileSync(join(bin, name), 'utf8')]),
    )
  return { state, paths, start, files, replaced: replaced.promise }
}

const rolledBack = { agent: 'old', 'agent.old': 'older' }

t.test('a power failure at any step of the installation leaves a truthful result', async (t) => {
  const seen = new Set<string | undefined>()
  for (let steps = 0, isComplete = false; !isComplete; steps++) {
    const { paths, start, files } = await onTrial(t, { bootId: 'earlier' })
    let left = steps
    const failing = <A extends string[]>(act: (...args: A) => Promise<void>) => {
      return (...args: A) =>
        left-- > 0 ? act(...args) : Promise.reject(new Error('power failure'))
    }
    const disk: Disk = {
      ...realDisk,
      rename: failing(realDisk.rename),
      remove: failing(realDisk.remove),
      syncDirectory: failing(realDisk.syncDirectory),
    }
    isComplete = await installNewFile(disk, paths)
      .then(() => tidyFiles(disk, paths, { isInstalled: true }))
      .then(() => true)
      .catch(() => false)
    const isNew = files()['agent'] === 'new'
    const { state } = (await start()).trial() ?? {}
    seen.add(state)
    t.same(
      [state, files()],
      isNew ? ['confirmed', { agent: 'new', 'agent.old': 'old' }] : ['failed', rolledBack],
      `after ${steps} steps`,
    )
  }
  t.same([...seen], ['failed', 'confirmed'])
})

const ends: readonly (readonly [Partial<TrialRecord>, RegExp])[] = [
  [{}, /^the new agent exited or was killed without reporting an error$/],
  [{ deadlineBootMs: 0 }, /hung/],
  [{ bootId: 'earlier' }, /lost power/],
  [{ wasUnlocked: true }, /locked the manager, so run "agent unlock"/],
]
for (const [fields, reason] of ends) {
  t.test(`the reason after ${JSON.stringify(fields)} matches ${reason}`, async (t) => {
    const { start, files } = await onTrial(t, fields)
    const trial = (await start()).trial()
    t.match(trial, { id: 'first', state: /^failed$/, receivedBytes: 7, reason })
    t.notOk(trial?.wasInterrupted)
    t.same(files(), rolledBack)
    t.same((await start()).trial(), trial, 'the next start finds the same result')
  })
}

t.test('a crash becomes the reason, and is not reported a second time', async (t) => {
  const { state, start } = await onTrial(t)
  recordCrash(state, new Error('no such function'))
  t.equal((await start()).trial()?.reason, 'the new agent crashed: no such function')
  t.same(readdirSync(state), ['bin', 'upgrade.state'])
})

t.test('an orderly stop is not blamed on the new executable', async (t) => {
  const { start, files } = await onTrial(t)
  await (await start(true)).close()
  t.has((await start()).trial(), { state: 'failed', wasInterrupted: true })
  t.same(files(), rolledBack)
})

t.test('an agent on trial reports the state level of the installed file', async (t) => {
  const { start } = await onTrial(t)
  const installation = await start(true)
  t.equal(installation.stateLevel(), 3)
  await installation.confirm()
  t.ok(installation.stateLevel() > 3)
})

t.test('a slow machine gets much longer than its last start to reach a manager', async (t) => {
  t.same([400, 9_000, 30_000, 60_000].map(reachSecondsAfter), [22, 180, 240, 320])
})

t.test('an agent that reaches no manager returns to the installed file by itself', async (t) => {
  const { paths, start, replaced } = await onTrial(t, { deadlineBootMs: 0, wasUnconnected: true })
  const installation = await start(true)
  const timeout = new AbortController()
  t.teardown(() => timeout.abort())
  t.has(await Promise.race([replaced, systemClock.sleep(20_000, timeout.signal)]), {
    path: paths.installedPath,
  })
  t.not(libc().alarm(0), 0, 'the rollback has its own time limit')
  t.match(installation.trial(), { reason: /did not reach a manager/, wasUnconnected: true })
})

t.test('an unreadable record does not keep the agent from starting', async (t) => {
  const { state, start } = await onTrial(t)
  writeFileSync(join(state, 'upgrade.state'), 'damaged')
  t.equal((await start()).trial(), undefined)
})

t.test('a new file that is damaged or does not run is refused', async (t) => {
  const { paths } = await onTrial(t)
  const check = (text: string, expected = text): Promise<void> => {
    writeFileSync(paths.newPath, text)
    return prepareNewFile(paths, { file: fileOf(expected), timeoutMs: 20_000 })
  }
  await t.rejects(check('#!/bin/sh\nexit 0', '#!/bin/sh\nexit 1'), /is missing or damaged/)
  await t.rejects(check('#!/bin/sh\nexit 3'), /does not run on this machine.*exited with code 3/)
  await t.rejects(check('#!/no/loader\n'), /needs a C library/)
  await t.resolves(check('#!/bin/sh\nexit 0'))
})

t.test('uninstalling removes the extra executables', async (t) => {
  const { state, files } = await onTrial(t)
  await removeLeftovers(state)
  t.same(files(), { agent: 'old' })
})

t.test('a requested restart waits until a stalled disk has completed a write', async (t) => {
  const { start, replaced } = await onTrial(t, { state: 'confirmed' })
  const installation = await start()
  const [stalled, repaired] = [Promise.withResolvers<string>(), Promise.withResolvers<void>()]
  t.capture(realDisk, 'syncDirectory', () => {
    stalled.resolve('waiting')
    return repaired.promise
  })
  void installation.restart()
  const restarted = replaced.then(() => 'restarted')
  t.equal(await Promise.race([restarted, stalled.promise]), 'waiting')
  t.equal(await Promise.race([restarted, systemClock.sleep(50)]), undefined)
  repaired.resolve()
  t.equal(await restarted, 'restarted')
})
