// A real machine on the switch of a lab: a kernel, an init and a disk of its own, under qemu. What it is made of
// comes from scripts/lab/machines.ts.
//
//   const machine = await startMachine(lab, { number: 1, parts: await machineParts('debian') })
//   await machine.must('systemctl is-system-running')      // a line of shell, as root
//   await machine.powerOff(); await machine.powerOn()      // a power cut
//
// It is 10.99.0.20N there, and called mN. It goes on from a saved state, as a machine that was booted a moment
// ago; its network card is plugged in after that, so that several can go on from the same one.

import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { MachineParts } from '../../../scripts/lab/machines.ts'
import type { Ended } from '../../../scripts/process.ts'
import { type Daemon, tail } from '../daemon.ts'
import type { Lab } from '../lab.ts'
import { waitFor } from '../wait.ts'
import { QemuMonitor } from './qemu-monitor.ts'

export interface MachinePlan {
  /** From 1 to 9. */
  readonly number: number
  readonly parts: MachineParts
  /** It boots on the disk of the parts itself, which is changed. */
  readonly isFirst?: boolean
}

/** Emulated, on a busy machine: with a fifth of a processor `agent init` beside Docker has taken four minutes. */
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
    this.#socket = lab.addSocket(plan.number)
    this.#sessionPath = join(lab.directory, `${this.name}.session`)
  }

  /** Goes on from the saved state, on a copy of its disk; boots where there is no such state. */
  async resume(): Promise<void> {
    const { disk, memory } = this.#plan.parts
    const copy = ['qemu-img', 'create', '-q', '-f', 'qcow2', '-F', 'raw', '-b', disk, this.#disk]
    const copied = await this.#lab.runOnSwitch(copy)
    if (copied.code !== 0) throw new Error(copied.stderr)
    if (memory === undefined) return await this.powerOn()
    const monitor = await this.#start('-incoming', `exec:zstd --decompress --stdout ${memory}`)
    await monitor.awaitMigration(bootTimeoutMs)
    const { netdev, device } = this.#card()
    await monitor.ask('cont') // It was saved as it stood still.
    await monitor.ask('netdev_add', netdev)
    await monitor.ask('device_add', device)
    await this.awaitUp()
    // The clock has stood still meanwhile.
    const now = (Date.now() / 1000).toFixed(1)
    await this.must(`date --set=@${now}; echo ${this.name} >/etc/hostname; hostname ${this.name}`)
  }

  /** Boots from its disk, with more words for the kernel until it is powered off. */
  async powerOn(kernelWords = ''): Promise<void> {
    const { netdev, device } = this.#card()
    this.#kernelWords = kernelWords
    await this.#start('-netdev', JSON.stringify(netdev), '-device', JSON.stringify(device))
    await this.awaitUp()
  }

  /** A power cut: what is not on the disk is lost. */
  async powerOff(): Promise<void> {
    await this.#qemu?.kill()
    await this.#session?.kill()
    this.#monitor?.close()
  }

  /**
   * As somebody at its keyboard does; comes back when it has booted again. Returns how long it was on its way
   * down, in ms.
   */
  async reboot(): Promise<number> {
    const from = this.console().length
    const began = performance.now()
    await this.run('reboot') // It may end before it says so.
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

  /** Writes its memory there and ends it, without its network card. */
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

  /** Waits until it has booted and lets root in. */
  async awaitUp(): Promise<void> {
    const describe = (): string => tail(this.console())
    const wait = { what: `machine ${this.name}`, timeoutMs: bootTimeoutMs, describe }
    await waitFor({ ...wait, everyMs: 500 }, () => this.#logIn())
    // "degraded" is none of our business.
    await this.run('systemctl is-system-running --wait', bootTimeoutMs)
  }

  /** Runs a line of shell on it, as root. */
  run(line: string, timeoutMs = commandTimeoutMs): Promise<Ended> {
    return this.#lab.runOnSwitch(
      ['ssh', ...this.#sshOptions(), `root@${this.address}`, line],
      timeoutMs,
    )
  }

  /** The same; throws when it fails, and returns what it printed. */
  async must(line: string, timeoutMs?: number): Promise<string> {
    const ended = await this.run(line, timeoutMs)
    if (ended.code === 0) return ended.stdout.trim()
    const how = ended.timedOut ? 'took too long' : `ended with ${ended.code}`
    throw new Error(`"${line}" on ${this.name} ${how}:\n${ended.stderr}${ended.stdout}`)
  }

  /** Copies a file to it, as scp does. */
  async copy(path: string, target: string): Promise<void> {
    const words = ['scp', ...this.#sshOptions(), path, `root@${this.address}:${target}`]
    const ended = await this.#lab.runOnSwitch(words, commandTimeoutMs)
    if (ended.code !== 0) throw new Error(`scp ${path}: ${ended.stderr}`)
  }

  /** What its kernel and its init have said. */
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
   * One session for all commands, for a log-in takes seconds there. True once it is open; it ends with the
   * machine, or when that does not answer.
   */
  async #logIn(): Promise<boolean> {
    const target = `root@${this.address}`
    if (this.#session?.isRunning !== true) {
      rmSync(this.#sessionPath, { force: true }) // One that was killed leaves it, and it is in the way.
      const alive = ['-o', 'ServerAliveInterval=10', '-o', 'ServerAliveCountMax=6']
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
