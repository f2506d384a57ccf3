// Starts and controls a process with simulated workers (worker-crowd.program.ts).

import { type ChildProcess, spawn } from 'node:child_process'
import { join } from 'node:path'
import type { Host } from '../../support/lab.ts'
import type { CrowdOrder, CrowdState } from './worker-crowd.program.ts'

/** Starts a program on the host, with an IPC channel to this process. */
export function startProgram(host: Host, name: string, args: readonly string[]): ChildProcess {
  const program = join(import.meta.dirname, `${name}.program.ts`)
  const [enter = '', ...rest] = host.enter
  const words = [process.execPath, '--disable-warning=ExperimentalWarning', program, ...args]
  return spawn(enter, [...rest, ...words], { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] })
}

export class Crowd {
  readonly #child: ChildProcess

  constructor(host: Host, plan: { count: number; first: number; token: string }) {
    const args = [String(plan.count), String(plan.first), plan.token]
    this.#child = startProgram(host, 'worker-crowd', args)
  }

  ask(order: CrowdOrder): Promise<CrowdState> {
    return new Promise((resolve, reject) => {
      this.#child.once('message', (state) => resolve(state as CrowdState))
      this.#child.send(order, (error) => error && reject(error))
    })
  }

  close(): void {
    if (this.#child.connected) this.#child.disconnect()
  }
}
