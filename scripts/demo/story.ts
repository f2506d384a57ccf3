// The steps of the single-node demo, from creating a cluster to a rolling update.

import { isInPath } from '../lab/packages.ts'
import { nameStep, visitStep } from './host-steps.ts'
import { hasEngine } from './stage.ts'
import { count, expect, expectAnswers, expectCount, type Step, type Story } from './step.ts'

const service = 'web-fe'
const page = 'http://127.0.0.1:8080/'
const image = 'nigelpoulton/ddd-web'
const socket = 'unix:///run/skep/agent.sock'
const askTwenty = `for i in $(seq 20); do curl --silent ${page}; done | sort | uniq --count`
const listServices = 'agent service ls'

/** The flags that docs/images.md recommends for an image that is in no registry. */
export const withoutRegistry = '--label skep.pull=never --no-resolve-image'

/**
 * Loads the images from files. This step runs only on machines without Docker, which cannot reach a
 * registry either.
 */
export const loadImages: Step = {
  title: 'Load the images from files, because this machine has neither Docker nor a registry',
  isPossible: () => !hasEngine,
  lines: [
    'agent image load --input /srv/ddd-web-1.0.tar',
    'agent image load --input /srv/ddd-web-2.0.tar',
    'agent image ls',
  ],
  check: ([, , list = '']) => {
    expectCount(list, /ddd-web +[12]\.0 /g, 2, 'images')
    return 'images loaded without Docker'
  },
}

export const story: Story = {
  machines: { hosts: 1, farHosts: 0 },
  steps: [
    {
      title: 'Create a cluster with one command',
      lines: ['agent init', 'agent node ls'],
      check: ([init = '', nodes = '']) => {
        expect(init, /SWMTKN-1-/, 'agent init prints a join token')
        expect(nodes, /\* .*Ready.*Active.*Leader/, 'this node is ready and is the leader')
        return 'a cluster created with one executable'
      },
    },
    loadImages,
    {
      title: 'Run five replicas of a web server on port 8080',
      told: 'The image is already on this machine, so the label and the last flag tell Skep not to ask a registry.',
      lines: [
        `agent service create --name ${service} --publish 8080:8080 --replicas 5 ${withoutRegistry} ${image}:1.0`,
        listServices,
        `agent service ps ${service}`,
      ],
      check: ([, list = '', tasks = '']) => {
        expect(list, /5\/5/, '5 of 5 replicas run')
        expectCount(tasks, /Running [^ ]+ .*ago/g, 5, 'running tasks')
        return '5 replicas'
      },
    },
    {
      title: 'Send twenty requests, which are balanced across the five containers',
      lines: [askTwenty],
      check: ([answers = '']) => {
        expectAnswers(answers, { requests: 20, containers: 5, version: '1.0' })
        return '20 requests answered by 5 containers'
      },
    },
    nameStep(service),
    visitStep({
      title: 'Request the domain: port 80 redirects to HTTPS, and curl verifies the certificate',
      machines: [1],
      proof: 'a domain with HTTPS from one label',
    }),
    {
      title: 'Kill a container, and wait for Skep to replace it',
      told: 'This command kills the process of the oldest web server directly, without going through the agent.',
      lines: ['kill -9 $(pgrep --oldest httpd)'],
      check: async (_outputs, stage) => {
        const isReplaced = (tasks: string): boolean =>
          /Failed/.test(tasks) && count(tasks, /Running\s+Running /g) === 5
        const line = `agent service ps ${service}`
        await stage.shellUntil('replacement of the dead container', line, isReplaced)
        return 'a killed container replaced'
      },
    },
    {
      title: 'Check that five replicas are running again',
      lines: [`agent service ps ${service}`, listServices],
      check: ([tasks = '', list = '']) => {
        expect(tasks, /Shutdown\s+Failed/, 'the failed task is listed')
        expect(list, /5\/5/, '5 of 5 replicas run')
        return ''
      },
    },
    {
      title: 'Scale the service to ten replicas',
      lines: [`agent service scale ${service}=10`, listServices],
      check: ([, list = '']) => {
        expect(list, /10\/10/, '10 of 10 replicas run')
        return 'scaled to 10'
      },
    },
    {
      title: 'Update from 1.0 to 2.0, two tasks at a time, while clients keep sending requests',
      lines: [
        `agent service update --image ${image}:2.0 --no-resolve-image --update-parallelism 2 ${service}`,
      ],
      beside: async (stage) => {
        const endVisit = await stage.visit(page)
        return async () => {
          const { requests, lost, reasons, versions } = await endVisit()
          const seen = Object.entries(versions).map(
            ([version, pages]) => `${pages} served by ${version}`,
          )
          const told = `${requests} requests during the update: ${seen.join(', ')}; ${lost} lost`
          if (lost > 0) throw new Error(`${told}: ${reasons.join('; ')}`)
          if (Object.keys(versions).length !== 2)
            throw new Error(`${told}: the clients did not see both versions`)
          return told
        }
      },
      check: () => 'updated to 2.0 without a lost request',
    },
    {
      title: 'Check that all ten replicas serve the new version',
      lines: [askTwenty, listServices],
      check: ([answers = '', list = '']) => {
        expectAnswers(answers, { requests: 20, containers: 10, version: '2.0' })
        expect(list, /10\/10 .*2\.0/, '10 of 10 replicas run, with the new image')
        return ''
      },
    },
    {
      title: 'Read the logs of the service and inspect its configuration',
      lines: [
        `agent service logs ${service} 2>&1 | grep listening`,
        `agent service inspect --pretty ${service}`,
      ],
      check: ([logs = '', inspected = '']) => {
        expect(
          logs,
          /web-fe\.\d+\.\S+@\S+ +\| ddd-web 2\.0 /,
          'the logs name the task and the node',
        )
        expect(inspected, /UpdateStatus:[\s\S]*completed/, 'the update is complete')
        return 'logs and inspect'
      },
    },
    {
      title: 'Use the docker CLI with the same cluster',
      isPossible: () => isInPath('docker'),
      lines: [
        `docker -H ${socket} service ls`,
        `docker -H ${socket} service ps --filter desired-state=running ${service}`,
      ],
      check: ([list = '', tasks = '']) => {
        expect(list, /10\/10/, 'docker sees 10 of 10 replicas')
        expectCount(tasks, /Running [^ ]+ .*ago/g, 10, 'running tasks')
        return 'the docker CLI on the same socket'
      },
    },
    {
      title: 'Remove the service and leave the cluster',
      lines: [`agent service rm ${service}`, listServices, 'agent leave --force'],
      check: async ([, list = ''], stage) => {
        if (list.includes(service)) throw new Error(`${service} is still listed:\n${list}`)
        const left =
          'curl --silent --unix-socket /run/skep/agent.sock http://agent/containers/json?all=1'
        await stage.shellUntil(
          'removal of all containers',
          left,
          (output) => output.trim() === '[]',
        )
        return 'all containers removed'
      },
    },
  ],
}
