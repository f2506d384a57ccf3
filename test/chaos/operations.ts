// The operations that a user performs while the faults happen. An operation may fail, for example
// because the cluster has no leader. The ledger records whether it was acknowledged.

import { join } from 'node:path'
import { absent, present } from './ledger.ts'
import type { Machine } from './machine.ts'
import { pick, type Site } from './site.ts'
import { isRunning, tasksOf } from './state.ts'
import { detached, imageName } from './workloads.ts'

export interface OperationContext {
  readonly site: Site
  /** The number of the round, which makes names and versions unique. */
  readonly round: number
  /** A random number from 0 to 1 that selects the object or the value. */
  readonly choice: number
  /** Runs an agent command on a manager, and reports whether the command succeeded. */
  readonly run: (args: readonly string[], input?: string) => Promise<boolean>
}

type Operation = (context: OperationContext) => Promise<unknown>

export const operations = {
  'update-web': (context) => update(context, 'web'),
  'update-counter': (context) => update(context, 'counter'),
  'update-global': (context) => update(context, 'global'),

  scale: ({ site, choice, run }) => {
    const replicas = pick(['1', '2', '3', '4', '5', '6'], choice)
    const args = ['service', 'scale', '--detach', `web=${replicas}`]
    return site.ledger.write('replicas of web', replicas, () => run(args))
  },

  service: ({ site, round, run }) => {
    const names = site.state.services.map(({ Spec }) => Spec.Name)
    const old = names.find((name) => name.startsWith('extra-'))
    if (old !== undefined) {
      return site.ledger.write(`service ${old}`, absent, () => run(['service', 'rm', old]))
    }
    const name = `extra-${round}`
    const flags = [...detached, '--name', name, '--replicas', '2', '--network', 'back']
    return site.ledger.write(`service ${name}`, present, () =>
      run(['service', 'create', ...flags, imageName]),
    )
  },

  config: async ({ site, round, choice, run }) => {
    const name = `config-${round}`
    const key = `config ${name}`
    await site.ledger.write(key, present, () => run(['config', 'create', name, '-'], name))
    if (choice < 0.5) await site.ledger.write(key, absent, () => run(['config', 'rm', name]))
  },

  label: ({ site, round, choice, run }) => {
    const { ID, Description, Spec } = pick(site.state.nodes, choice)
    const isSet = Spec.Labels?.['round'] !== undefined
    const flag = isSet ? '--label-rm=round' : `--label-add=round=${round}`
    return site.ledger.write(`label of ${Description.Hostname}`, isSet ? absent : `${round}`, () =>
      run(['node', 'update', flag, ID]),
    )
  },

  /** Keeps the number of managers between two and four. */
  role: ({ site, round, choice, run }) => {
    const { managers, machines } = site
    const isDemotion = managers.length > 3 || (managers.length === 3 && round % 2 === 0)
    const candidates = machines.filter((each) => managers.includes(each) === isDemotion)
    const machine = pick(candidates, choice)
    site.managers = managers.filter((each) => each !== machine)
    return site.ledger.write(`role of ${machine.name}`, isDemotion ? 'worker' : 'manager', () =>
      run(['node', isDemotion ? 'demote' : 'promote', machine.name]),
    )
  },

  /** Never drains the counter's node, because the counter would rightly wait for its volume. */
  drain: ({ site, choice, run }) => {
    const [drained] = site.drained
    const others = site.machines.filter((each) => each !== counterMachine(site))
    const machine = drained ?? pick(others, choice)
    const availability = drained === undefined ? 'drain' : 'active'
    site.drained = [machine]
    return site.ledger.write(`availability of ${machine.name}`, availability, () =>
      run(['node', 'update', '--availability', availability, machine.name]),
    )
  },

  'rotate-ca': ({ run }) => run(['ca', '--rotate', '--detach']),

  backup: ({ site, round, run }) => run(['backup', join(site.lab.directory, `${round}.backup`)]),
} satisfies Readonly<Record<string, Operation>>

export type OperationKind = keyof typeof operations

function update({ site, round, run }: OperationContext, service: string): Promise<void> {
  const args = ['service', 'update', ...detached, '--env-add', `VERSION=${round}`, service]
  return site.ledger.write(`version of ${service}`, `${round}`, () => run(args))
}

function counterMachine(site: Site): Machine | undefined {
  const counter = site.state.services.find(({ Spec }) => Spec.Name === 'counter')
  return site.machineOf(counter && tasksOf(site.state, counter).find(isRunning)?.NodeID)
}
