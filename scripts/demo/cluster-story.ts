// The steps of the cluster demo. It uses five machines on two subnets, and three of the machines
// are managers. The leader is killed and a worker loses power while clients keep requesting the
// page without errors.

import { nameStep, visitStep } from './host-steps.ts'
import { count, expect, expectCount, type Line, type Story } from './step.ts'
import { loadImages, withoutRegistry } from './story.ts'
import { visitors } from './visitors.ts'

const service = 'web-fe'
const image = 'nigelpoulton/ddd-web'
const listNodes = 'agent node ls'
const listTasks = `agent service ps --filter desired-state=running ${service}`
const listServices = 'agent service ls'

function join(number: number, role: 'manager' | 'worker'): Line {
  return { on: number, text: (stage) => `agent join --no-service ${stage.notes.get(role) ?? ''}` }
}

/** Returns a command line that runs a shell command in a task of the service on the given node. */
function execOn(node: string, name: string, command: string): string {
  const tasks = `agent service ps --quiet --filter node=${node} ${name}`
  return `agent exec $(${tasks} | head -1) sh -c '${command}'`
}

/**
 * Returns a command line that resolves the addresses of all tasks of a service and pings each
 * address.
 */
function pingAll(name: string): string {
  const addresses = `nslookup -type=a tasks.${name} | sed -n "s/^Address: //p"`
  return `for address in $(${addresses}); do ping -c 1 -w 5 -q $address | grep received; done`
}

export const clusterStory: Story = {
  machines: { hosts: 5, farHosts: 2 },
  steps: [
    {
      title: 'Create a cluster and print the join tokens for managers and workers',
      lines: ['agent init --no-service', 'agent token manager -q', 'agent token worker -q'],
      check: ([, manager = '', worker = ''], stage) => {
        expect(manager, /^SWMTKN-1-\S+$/m, 'a token for managers')
        expect(worker, /^SWMTKN-1-\S+$/m, 'a token for workers')
        stage.notes.set('manager', manager.trim())
        stage.notes.set('worker', worker.trim())
        return ''
      },
    },
    {
      title: 'Join four more machines using only a token (n4 and n5 are behind a router)',
      lines: [
        join(2, 'manager'),
        join(4, 'manager'),
        join(3, 'worker'),
        join(5, 'worker'),
        listNodes,
      ],
      check: (outputs) => {
        const [two = '', four = '', , , nodes = ''] = outputs
        expect(two + four, /(as a manager[\s\S]*){2}/, 'two managers have joined')
        expectCount(nodes, / Ready /g, 5, 'nodes that are ready')
        expect(nodes, /Leader/, 'one manager is the leader')
        expectCount(nodes, / Reachable /g, 2, 'reachable followers')
        return 'five nodes on two subnets joined with a token'
      },
    },
    loadImages,
    {
      title: 'Create ten replicas, two on each node, through a manager that is not the leader',
      told: 'The image is already in the cluster, so the label and the last flag tell Skep not to ask a registry.',
      lines: [
        {
          on: 4,
          text: `agent service create --name ${service} --publish 8080:8080 --replicas 10 ${withoutRegistry} ${image}:1.0`,
        },
        listServices,
        listTasks,
      ],
      check: ([, list = '', tasks = '']) => {
        expect(list, /10\/10/, '10 of 10 replicas run')
        for (const node of ['n1', 'n2', 'n3', 'n4', 'n5']) {
          expectCount(tasks, new RegExp(` ${node} +Running`, 'g'), 2, `tasks on ${node}`)
        }
        return 'ten replicas spread across the nodes'
      },
    },
    nameStep(service),
    visitStep({
      title: 'Request the domain from every node, and let curl verify the certificate',
      machines: [1, 2, 3, 4, 5],
      proof: 'a domain served over HTTPS on every node',
    }),
    {
      title: 'Create an overlay network across both subnets, and ping every container on it',
      lines: [
        'agent network create -d overlay uber-net',
        `agent service create --name uber-svc --network uber-net --replicas 12 ${withoutRegistry} ${image}:1.0`,
        'agent network ls',
        execOn('n5', 'uber-svc', 'nslookup -type=a uber-svc'),
        execOn('n5', 'uber-svc', pingAll('uber-svc')),
        execOn('n1', 'uber-svc', pingAll('uber-svc')),
        'agent service rm uber-svc',
      ],
      check: ([, , networks = '', vip = '', far = '', near = '']) => {
        expect(networks, /uber-net +overlay +swarm/, 'the network is listed')
        expectCount(vip, /^Address: 10\./gm, 1, 'addresses of the service')
        expectCount(far, /1 packets received/g, 12, 'pings answered on n5')
        expectCount(near, /1 packets received/g, 12, 'pings answered on n1')
        return 'twelve containers on one encrypted network'
      },
    },
    {
      title: 'Kill the leader: n3 keeps serving requests, and n2 accepts a scale command',
      lines: [
        "kill -9 $(pgrep --full '[a]gent daemon')",
        { on: 2, text: `agent service scale ${service}=15` },
        { on: 2, text: listNodes },
      ],
      beside: async (stage) => {
        const endVisit = await stage.visit(`http://${stage.host(3).address}:8080/`, 3)
        return async () => {
          const { requests, lost, reasons } = await endVisit()
          // Each client can have one request in progress at the killed agent, which cannot be retried.
          if (lost > visitors)
            throw new Error(`${lost} of ${requests} requests lost: ${reasons.join()}`)
          const outcome =
            lost === 0 ? 'none was lost' : `${lost} in progress at the killed agent failed`
          return `Clients sent ${requests} requests during the failover, and ${outcome}.`
        }
      },
      check: ([, scaled = '', nodes = '']) => {
        expect(scaled, /converged/, 'the new leader scales the service')
        expect(nodes, / (n2|n4) .*Leader/, 'n2 or n4 is the leader')
        return 'a killed leader replaced while the service kept responding'
      },
    },
    visitStep({
      title: 'Check that the remaining nodes still serve the certificate',
      machines: [2, 3, 4, 5],
      proof: '',
    }),
    {
      title: 'Restart the killed agent: its containers kept running, and it rejoins the cluster',
      lines: [],
      check: async (_outputs, stage) => {
        stage.startAgent(1)
        const isBack = (nodes: string): boolean => count(nodes, / Ready /g) === 5
        console.log(await stage.shellUntil('return of n1', listNodes, isBack, 2))
        return ''
      },
    },
    {
      title: 'Power off a worker: its tasks are rescheduled on other nodes',
      lines: [],
      beside: async (stage) => {
        const endVisit = await stage.visit(`http://${stage.host(3).address}:8080/`, 3)
        await stage.host(5).powerOff()
        const isReplaced = (tasks: string): boolean =>
          !/ n5 /.test(tasks) && count(tasks, / Running +Running /g) === 15
        console.log(await stage.shellUntil('replacements', listTasks, isReplaced, 2))
        const isDown = (nodes: string): boolean => / n5 +Down /.test(nodes)
        console.log(await stage.shellUntil('Down status of n5', listNodes, isDown, 2))
        return async () => {
          const { requests, lost, reasons } = await endVisit()
          if (lost > 0) throw new Error(`${lost} of ${requests} requests lost: ${reasons.join()}`)
          return `Clients sent ${requests} requests to n3 during the outage, and none was lost.`
        }
      },
      check: () => "a failed worker's tasks replaced",
    },
    {
      title: 'Remove the service, and let a worker leave the cluster',
      lines: [
        { on: 2, text: `agent service rm ${service}` },
        { on: 3, text: 'agent leave' },
        { on: 2, text: listNodes },
      ],
      check: ([, left = '']) => {
        expect(left, /Node left the swarm/, 'a worker leaves')
        return 'the service removed'
      },
    },
  ],
}
