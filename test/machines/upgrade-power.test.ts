// Cuts the power of a virtual machine at each step of an upgrade. Each cut loses everything that the
// machine has not written to its disk. `make machines` runs this test.
//
// The executables of this test contain a tripwire, which freezes the daemon at the step that a file
// in /run names and reports that on the console. A reboot removes the file.

import t from 'tap'
import { machineKinds } from '../../scripts/lab/machines.ts'
import { awaitPage, startNotes, waitMs } from '../support/machines/machine-story.ts'
import {
  installedPath as agent,
  type Executable,
  executablesOn,
  openUpgradeSite,
  skipReasonOf,
  type UpgradeSite,
  writeExecutable,
} from '../support/machines/upgrade-site.ts'
import { waitFor } from '../support/wait.ts'

const stepPath = '/run/freeze-at'
const tripwire = `{
  const fs = require('node:fs')
  const reach = (step) => {
    if (!fs.existsSync('${stepPath}')) return
    const wanted = fs.readFileSync('${stepPath}', 'utf8').trim()
    if (!new RegExp(wanted).test(fs.readlinkSync('/proc/self/exe') + ' ' + step)) return
    fs.writeFileSync('/dev/console', 'frozen for the power cut\\n')
    process.kill(process.pid, 'SIGSTOP')
  }
  const watch = (owner, name, describe) => {
    const real = owner[name]
    owner[name] = async function (...args) {
      reach('before ' + name + ' ' + describe(this, args))
      const result = await real.apply(this, args)
      reach('after ' + name + ' ' + describe(this, args))
      return result
    }
  }
  for (const name of ['link', 'rename']) watch(fs.promises, name, (_, args) => args.join(' '))
  fs.promises.open('/dev/null').then((handle) => {
    watch(Object.getPrototypeOf(handle), 'datasync', ({ fd }) => fs.readlinkSync('/proc/self/fd/' + fd))
    return handle.close()
  })
  const write = process.stderr.write
  process.stderr.write = function (...args) {
    reach('log ' + args[0])
    return write.apply(this, args)
  }
  reach('start')
}`

interface Cut {
  readonly when: string
  /** A regular expression for the daemon's executable and the step at which it freezes. */
  readonly step: string
  /** The results that the node may report after it has booted. */
  readonly results: readonly ('done' | 'failed')[]
}

const cuts: readonly Cut[] = [
  {
    // If the record is lost, the node starts its turn again.
    when: 'while the attempt is being recorded',
    step: `^${agent} after rename .*/upgrade.state$`,
    results: ['done', 'failed'],
  },
  {
    when: 'after the attempt is recorded',
    step: 'log .*upgrade.trial',
    results: ['failed'],
  },
  { when: 'on trial before the first session', step: `^${agent}.new start`, results: ['failed'] },
  {
    when: 'on trial after the first session',
    step: `^${agent}.new after rename .*/upgrade.state$`,
    results: ['failed'],
  },
  {
    when: 'before the new file is renamed',
    step: `before rename ${agent}.new ${agent}$`,
    results: ['failed'],
  },
  {
    // The rename may or may not have reached the disk.
    when: 'after the new file is renamed',
    step: `after rename ${agent}.new ${agent}$`,
    results: ['done', 'failed'],
  },
  {
    when: 'before the old file is renamed',
    step: `before rename ${agent}.old.new ${agent}.old$`,
    results: ['done'],
  },
  {
    when: 'during the transfer',
    step: `before datasync ${agent}.new.partial$`,
    results: ['done'],
  },
  { when: 'after the confirmation', step: 'log .*upgrade.installed', results: ['done'] },
  {
    when: 'after the old file is renamed',
    step: `after rename ${agent}.old.new ${agent}.old$`,
    results: ['done'],
  },
  {
    when: 'after the transfer',
    step: `after rename ${agent}.new.partial ${agent}.new$`,
    results: ['done'],
  },
]

await t.test(machineKinds.debian.about, { skip: skipReasonOf('debian') }, async (t) => {
  const note = startNotes(t)
  const site = await openUpgradeSite(t, 'debian', tripwire)
  const { lab, manager, machine } = site
  const nodes = (): Promise<string> =>
    manager.mustCli('node', 'ls', '--format', '{{.ID}} {{.Hostname}} {{.Status}}')
  const firstNodes = await nodes()
  note('the machine serves the page')
  let major = 2
  let files: Readonly<Record<string, string>> = { '': site.first.sha256 }
  let next = await writeExecutable(lab, major, { prelude: tripwire })

  for (const cut of cuts) {
    await t.test(`the node recovers from a power cut ${cut.when}`, async (t) => {
      await cutPower(site, { step: cut.step, file: next })
      note(`the power is cut ${cut.when}`)
      await machine.powerOn()
      const { State, To, Message } = await site.awaitResult()
      note(Message)
      const isExpected = cut.results.some((result) => result === State)
      if (!t.ok(isExpected, `the node reports "${State}"`)) t.comment(await site.describe())
      if (State === 'done') {
        files = { '': next.sha256, '.old': files[''] ?? '' }
        t.equal(To, next.version, 'the new version runs')
        next = await writeExecutable(lab, ++major, { prelude: tripwire })
      } else {
        t.match(Message, 'Rolled back: the machine lost power')
        t.match((await manager.cli('status')).stdout, 'is paused')
      }
      t.strictSame(await executablesOn(machine), files, 'only complete executables remain')
      t.match(await awaitPage(lab, machine), 'version 1.0')
      t.equal(await nodes(), firstNodes, 'the node is ready and has kept its identity')
    })
  }
})

/** Starts or resumes the upgrade, and cuts the power when the daemon has reached the step. */
async function cutPower(
  { manager, machine, progress, start, describe }: UpgradeSite,
  { step, file }: { readonly step: string; readonly file: Executable },
): Promise<void> {
  const from = machine.console().length
  await machine.must(`echo '${step}' >${stepPath}`)
  if ((await progress()).State === 'paused')
    await manager.mustCli('upgrade', '--resume', '--detach')
  else await start(file)
  await waitFor({ what: `step "${step}"`, timeoutMs: waitMs, everyMs: 20, describe }, async () => {
    return machine.console().slice(from).includes('frozen for the power cut')
  })
  await machine.powerOff()
}
