// Tests that a node takes a release without another command once its obstacle is gone (rule 2 of docs/releases.md).

import t from 'tap'
import { spec } from '../machine/support/one-service.ts'
import { everywhere } from './support/fleet.ts'
import { onEachNode, Shops, withLabels } from './support/shops.ts'
import type { Entry } from './support/site.ts'

const resources = (sizeGiB: number) => ({ reservations: { memoryBytes: sizeGiB * 2 ** 30 } })

/** Each function puts its obstacle on the node, and returns the function that removes it. */
const obstacles: Readonly<Record<string, (site: Shops, node: string) => () => unknown>> = {
  'a full disk': ({ cluster }, node) => {
    let isFull = true
    cluster.isDiskFull = (each, { spec }) =>
      isFull && each === node && spec.container.image.endsWith('_2')
    return () => (isFull = false)
  },
  'a missing label': (site, node) => {
    site.label(node, {})
    return () => site.label(node, { site: node })
  },
  'too little memory': ({ cluster }, node) => {
    const task = { placement: { constraints: [`node.id==${node}`] }, resources: resources(7.5) }
    const other = spec('good', task, { name: 'other' })
    const { id } = cluster.submit({ type: 'service.create', spec: other })
    return () => cluster.submit({ type: 'service.remove', id })
  },
  'a pause': (site, node) => {
    site.set(node, 'pause')
    return () => site.set(node, 'active')
  },
  'a lost connection': (site, node) => {
    site.cut(node)
    return () => site.repair(node)
  },
}

const kinds: Readonly<Record<string, (entry: Entry) => Entry>> = {
  'a site': (entry) => entry,
  'a fleet': onEachNode,
}

for (const [kind, adapt] of Object.entries(kinds))
  for (const [obstacle, put] of Object.entries(obstacles))
    t.test(`on ${kind}, a node catches up after ${obstacle}`, async (t) => {
      const files = (version: number) => {
        const part = (dependsOn?: string): Entry => {
          const entry = everywhere(`well:1000_${version}`, dependsOn)
          const task = { ...entry.task, resources: resources(version - 1) }
          const labels = version === 2 ? { 'skep.node-env': 'SHOP=site' } : {}
          return adapt(withLabels({ ...entry, task }, labels))
        }
        return { db: part(), web: part('shop_db:healthy') }
      }
      for (const node of 'ac') {
        const site = new Shops('abc')
        for (const box of site.boxes) site.label(box, { site: box })
        const remove = put(site.settle(files(1)), node)
        site.run(5).deploy(files(2))
        site.cluster.advance(900_000)
        t.equal(site.versions(), node === 'a' ? '1 2 2' : '2 2 1', `without ${node}`)
        remove()
        site.cluster.advance(300_000)
        t.same(
          [site.versions('db'), site.versions(), site.problems()],
          ['2 2 2', '2 2 2', []],
          node,
        )
      }
    })
