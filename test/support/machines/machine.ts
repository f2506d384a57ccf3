// Runs a virtual machine under qemu, with its own kernel, init and disk, and connects it to the
// switch of a lab. scripts/lab/machines.ts builds its parts.
//
//   const machine = await startMachine(lab, { number: 1, parts: await machineParts('debian') })
//   await machine.must('systemctl is-system-running')      // a line of shell, as root
//   await machine.powerOff(); await machine.powerOn()      // a power cut
//
// Machine N has the address 10.99.0.20N and the name mN. It resumes from a snapshot that was taken
// just after booting. Its network card is added after that, so that several machines can resume
// from the same snapshot.

import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { MachineParts } from '../../../scripts/lab/machines.ts'
import type { ProcessResult } from '../../../scripts/process.ts'
import { type Daemon, tail } from '../daemon.ts'
import type { Lab } from '../lab.ts'
import { waitFor } from '../wait.ts'
import { QemuMonitor } from './qemu-monitor.ts'

export interface MachinePlan {
  /** The machine's number, from 1 to 9. */
  readonly number: number
  readonly parts: MachineParts
  /** Whether this is the first boot, which modifies the disk in `parts` instead of a copy. */
  readonly isFirst?: boolean
}

/**
 * Emulation is slow on a busy host. With a fifth of a CPU, `agent init` next to Docker has taken
 * four minutes.
 */
const bootTimeoutMs = 10 * 60_000
const commandTimeoutMs = 10 * 60_000

export async function startMachine(lab: Lab, plan: MachinePlan): Promise<Machine> {
  const machine = new Machine(lab, plan)
  if (plan.isFirst === true) await machine.powerOn()
  else await machine.resume()
  return machine
}

export class Machine {
  readonly name: string
  readonly address: string
  readonly #lab: Lab
  readonly #plan: MachinePlan
  readonly #disk: string
  readonly #socket: string
  readonly #sessionPath: string
  #qemu: Daemon | undefined
  #monitor: QemuMonitor | undefined
  #session: Daemon | undefined
  #kernelWords = ''

  constructor(lab: Lab, plan: MachinePlan) {
    this.name = `m${plan.number}`
    this.address = `10.99.0.20${plan.number}`
    this.#lab = lab
    this.#plan = plan
    this.#disk = plan.isFirst === true ? plan.parts.disk : join(lab.directory, `${this.name}.disk`)
    this.#socket = lab.addTapPort(plan.number)
    this.#sessionPath = join(lab.directory, `${this.name}.session`)
  }

  /** Resumes from the snapshot on a copy of the disk, or boots if there is no snapshot. */
  async resume(): Promise<void> {
    const { disk, memory } = this.#plan.parts
    const copy = ['qemu-img', 'create', '-q', '-f', 'qcow2', '-F', 'raw', '-b', disk, this.#disk]
    const copied = await this.#lab.runOnSwitch(copy)
    if (copied.code !== 0) throw new Error(copied.stderr)
    if (memory === undefined) await this.powerOn()
    else await this.#restore(memory)
    await this.must(`echo ${this.name} >/etc/hostname; hostname ${this.name}`)
  }

  async #restore(memory: string): Promise<void> {
    const monitor = await this.#start('-incoming', `exec:zstd --decompress --stdout ${memory}`)
    await monitor.awaitMigration(bootTimeoutMs)
    const { netdev, device } = this.#card()
    await monitor.ask('cont') // The machine was paused when it was saved.
    await monitor.ask('netdev_add', netdev)
    await monitor.ask('device_add', device)
    await this.awaitUp()
    // The machine's clock stopped when the snapshot was taken.
    await this.must(`date --set=@${(Date.now() / 1000).toFixed(1)}`)
  }

  /**
   * Boots the machine from its disk. The additional kernel parameters apply until it is powered
   * off.
   */
  async powerOn(kernelWords = ''): Promise<void> {
    const { netdev, device } = this.#card()
    this.#kernelWords = kernelWords
    await this.#start('-netdev', JSON.stringify(netdev), '-device', JSON.stringify(device))
    await this.awaitUp()
  }

  /** Simulates a power failure. Data that has not reached the disk is lost. */
  async powerOff(): Promise<void> {
    await this.#qemu?.kill()
    await this.#session?.kill()
    this.#monitor?.close()
  }

  /**
   * Runs `reboot` and waits until the machine is up again. Returns the duration of the shutdown in
   * milliseconds.
   */
  async reboot(): Promise<number> {
    const from = this.console().length
    const began = performance.now()
    await this.run('reboot') // The connection may close before the command returns.
    const describe = (): string => tail(this.console())
    const wait = { what: `reboot of ${this.name}`, timeoutMs: bootTimeoutMs, describe }
    await waitFor({ ...wait, everyMs: 200 }, () =>
      this.console().slice(from).includes('Linux version'),
    )
    const downMs = performance.now() - began
    await this.#session?.kill()
    await this.awaitUp()
    return downMs
  }

  /** Removes the network card, saves the machine's memory to `path`, and stops the machine. */
  async save(path: string): Promise<void> {
    const monitor = this.#monitor
    if (monitor === undefined) throw new Error(`machine ${this.name} is powered off`)
    await monitor.ask('device_del', { id: 'card' })
    const what = 'machine without a network card'
    await waitFor({ what, timeoutMs: commandTimeoutMs, everyMs: 200 }, async () => {
      const devices = await monitor.ask('qom-list', { path: '/machine/peripheral' })
      return (devices as { name: string }[]).every(({ name }) => name !== 'card')
    })
    await monitor.ask('netdev_del', { id: 'net' })
    await monitor.ask('stop')
    await monitor.ask('migrate', { uri: `exec:zstd -q -T2 -o ${path}` })
    await monitor.awaitMigration(commandTimeoutMs)
    await monitor.ask('quit')
    await this.#qemu?.ended
  }

  /** Waits until the machine has booted and root can log in. */
  async awaitUp(): Promise<void> {
    const describe = (): string => tail(this.console())
    const wait = { what: `machine ${this.name}`, timeoutMs: bootTimeoutMs, describe }
    await waitFor({ ...wait, everyMs: 500 }, () => this.#logIn())
    // The result is ignored, because a "degraded" system is good enough.
    await this.run('systemctl is-system-running --wait', bootTimeoutMs)
  }

  /** Runs a shell command line on the machine as root. */
  run(line: string, timeoutMs = commandTimeoutMs): Promise<ProcessResult> {
    return this.#lab.runOnSwitch(
      ['ssh', ...this.#sshOptions(), `root@${this.address}`, line],
      timeoutMs,
    )
  }

  /** Like `run`, but returns the output and throws if the command fails. */
  async must(line: string, timeoutMs?: number): Promise<string> {
    const ended = await this.run(line, timeoutMs)
    if (ended.code === 0) return ended.stdout.trim()
    const how = ended.timedOut ? 'timed out' : `exited with ${ended.code}`
    throw new Error(`"${line}" on ${this.name} ${how}:\n${ended.stderr}${ended.stdout}`)
  }

  /** Copies a file to the machine with scp. */
  async copy(path: string, target: string): Promise<void> {
    const words = ['scp', ...this.#sshOptions(), path, `root@${this.address}:${target}`]
    const ended = await this.#lab.runOnSwitch(words, commandTimeoutMs)
    if (ended.code !== 0) throw new Error(`scp ${path}: ${ended.stderr}`)
  }

  /** Returns the console output of the machine's kernel and init. */
  console(): string {
    return this.#qemu?.log() ?? ''
  }

  async #start(...more: readonly string[]): Promise<QemuMonitor> {
    const { hardware, kernel, initrd, words } = this.#plan.parts
    const path = join(this.#lab.directory, `${this.name}.monitor`)
    const format = this.#plan.isFirst === true ? 'raw' : 'qcow2'
    const line = `root=/dev/vda rw console=ttyS0 mitigations=off ${words} ${this.#kernelWords}`
    const qemu = this.#lab.startOnSwitch(this.name, [
      ...hardware,
      ...['-kernel', kernel, '-initrd', initrd, '-append', line],
      ...['-drive', `file=${this.#disk},format=${format},if=virtio`],
      ...['-serial', 'stdio', '-qmp', `unix:${path},server=on,wait=off`, ...more],
    ])
    this.#qemu = qemu
    const monitor = await QemuMonitor.open(path, () => {
      return `${existsSync(path) ? '' : 'qemu does not listen\n'}${tail(qemu.log())}`
    })
    this.#monitor = monitor
    return monitor
  }

  #card(): { readonly netdev: Record<string, unknown>; readonly device: Record<string, unknown> } {
    const mac = `52:54:00:00:00:0${this.#plan.number}`
    return {
      netdev: { type: 'tap', id: 'net', ifname: this.#socket, script: 'no', downscript: 'no' },
      device: { driver: 'virtio-net-pci', id: 'card', netdev: 'net', mac, addr: '10', romfile: '' },
    }
  }

  /**
   * Opens one SSH session for all commands, because each login takes seconds. Returns true once the
   * session is open. The session closes when the machine stops or no longer responds.
   */
  async #logIn(): Promise<boolean> {
    const target = `root@${this.address}`
    if (this.#session?.isRunning !== true) {
      // A killed session leaves its socket behind, which would block a new session.
      rmSync(this.#sessionPath, { force: true })
      // While the agent starts, sshd gets a tenth of the emulated CPU, and can be silent for minutes.
      const alive = ['-o', 'ServerAliveInterval=10', '-o', 'ServerAliveCountMax=30']
      const words = [
        'ssh',
        ...this.#sshOptions(),
        ...alive,
        '-o',
        'ControlMaster=yes',
        '-N',
        target,
      ]
      this.#session = this.#lab.startOnSwitch(`${this.name}.ssh`, words)
    }
    const words = ['ssh', ...this.#sshOptions(), '-O', 'check', target]
    return (await this.#lab.runOnSwitch(words)).code === 0
  }

  #sshOptions(): readonly string[] {
    const options = ['StrictHostKeyChecking=no', 'UserKnownHostsFile=/dev/null', 'LogLevel=ERROR']
    const all = [
      ...options,
      'ConnectTimeout=30',
      'BatchMode=yes',
      `ControlPath=${this.#sessionPath}`,
    ]
    return ['-i', this.#plan.parts.key, ...all.flatMap((option) => ['-o', option])]
  }
}
