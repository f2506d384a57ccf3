// Tests that updates of the operating system and of Skep's package neither restart nor lock a
// manager. needrestart runs in automatic mode after each run of apt, as on Ubuntu's server images.

import t from 'tap'
import { needrestartPath } from '../../agent/daemon/needrestart.ts'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { machineParts } from '../../scripts/lab/machines.ts'
import { openLab } from '../support/lab.ts'
import { startMachine } from '../support/machines/machine.ts'
import { awaitPage, freshPackage, patience, startNotes } from '../support/machines/machine-story.ts'
import {
  containerOf,
  createPage,
  loadPageImage,
  skipReasonOf,
} from '../support/machines/upgrade-site.ts'
import { releasedExecutable } from '../support/released.ts'
import { waitFor } from '../support/wait.ts'

/** Installs a package that contains nothing. */
const runApt = `mkdir -p empty/DEBIAN
  printf 'Package: empty\\nVersion: 1\\nArchitecture: all\\nMaintainer: Skep\\nDescription: none\\n' >empty/DEBIAN/control
  dpkg-deb --build empty && DEBIAN_FRONTEND=noninteractive apt-get install --yes --reinstall ./empty.deb 2>&1`
/** Replaces a library of the agent with a new file, as an update does. */
const updateLibrary = `library=$(realpath /usr/lib/x86_64-linux-gnu/libstdc++.so.6)
  cp -p $library $library.new && mv $library.new $library`

await t.test('Debian 12 with needrestart', { skip: skipReasonOf('needrestart') }, async (t) => {
  const note = startNotes(t)
  const [agent, deb] = [await freshAgent(), await freshPackage('x64')]
  const parts = await machineParts('needrestart')
  const lab = await openLab({ hosts: 0 })
  t.teardown(() => lab.close())
  const machine = await startMachine(lab, { number: 1, parts })
  const pid = (): Promise<string> => machine.must('systemctl show -p MainPID --value skep')
  const state = (): Promise<string> =>
    waitFor({ what: 'the agent', ...patience }, () =>
      machine.must("agent info --format '{{.Swarm.LocalNodeState}}'"),
    )
  const hasExemption = async (): Promise<boolean> =>
    (await machine.run(`test -e ${needrestartPath}`)).code === 0
  await machine.must(`echo '$nrconf{restart} = "a";' >/etc/needrestart/conf.d/automatic.conf`)
  // The released agent has written no exemption.
  await machine.copy(await releasedExecutable('72a6e077'), '/usr/bin/agent')
  await machine.must('agent init --autolock')
  const key = await machine.must('agent swarm unlock-key --quiet')
  await loadPageImage(lab, machine)
  await machine.must(`agent ${createPage}`)
  await awaitPage(lab, machine)
  const container = await containerOf(machine)
  note('the released agent serves the page')

  await t.test('without the exemption, any run of apt locks the manager', async (t) => {
    const before = await pid()
    t.match(await machine.must(runApt), /systemctl restart .*skep\.service/)
    t.not(await pid(), before)
    t.equal(await state(), 'locked')
    await machine.must(`echo ${key} | agent unlock`)
    note('locked and unlocked')
  })
  const unlocked = await pid()

  await t.test('after an upgrade, a run of apt does not even list the agent', async (t) => {
    await machine.copy(agent, 'next')
    t.match(await machine.must('agent upgrade --monitor 1s next'), 'The upgrade is complete')
    await waitFor({ what: 'the exemption', ...patience }, hasExemption)
    // The traffic process of the old executable stays until its clients have gone.
    await waitFor({ what: 'a single traffic process', ...patience }, async () => {
      return (await machine.must('pgrep --count -x skep-traffic')) === '1'
    })
    t.notMatch(await machine.must(runApt), 'skep')
    t.equal(await pid(), unlocked)
    note('upgraded')
  })

  await t.test('an update of a library lists the agent, but does not restart it', async (t) => {
    await machine.must(updateLibrary)
    t.match(await machine.must(runApt), /being deferred:.*skep\.service/s)
    t.equal(await pid(), unlocked)
    t.equal(await state(), 'active')
    note('the library is updated')
  })

  await t.test("Skep's package restarts the agent without locking it", async (t) => {
    await machine.copy(deb, 'skep.deb')
    await machine.must('apt-get install --yes ./skep.deb </dev/null')
    // The link of a process that still runs the replaced file ends in "(deleted)".
    t.equal(await machine.must(`readlink /proc/${await pid()}/exe`), '/usr/bin/agent')
    t.equal(await state(), 'active')
    t.equal(await containerOf(machine), container)
    await awaitPage(lab, machine)
    note('the package is installed')
  })

  await t.test('uninstall removes the exemption, and only that file', async (t) => {
    await machine.must('agent uninstall --force')
    t.notOk(await hasExemption())
    t.match(await machine.must('ls /etc/needrestart/conf.d'), 'automatic.conf')
  })
})
