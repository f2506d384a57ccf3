// The texts with which the help guides a beginner: the commands of the first screen, and the most common
// tasks of each command group. test/agent/cli/help.test.ts parses every command line in this file.

/** The commands that a first month needs, by purpose. */
export const firstCommands: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  'Set up a cluster': {
    init: 'Create a cluster on this machine',
    token: 'Print the command with which another machine joins',
    join: 'Join this machine to a cluster',
    node: 'List, label, drain and remove machines',
    upgrade: 'Upgrade Skep on all machines',
  },
  'Run a Compose project, from its directory': {
    'stack deploy': 'Deploy the project, or apply its changes',
    'stack logs': 'Show the logs of its services',
    'stack exec': 'Run a command in a service',
    'stack rollback': 'Return to the last version that worked',
    stack: 'List, stop, restart and remove projects, or run a fleet',
    host: 'Give a service a domain with HTTPS',
    volume: 'Back up, restore and move data',
    secret: 'Store passwords, and set up alerts',
    login: 'Store the password of a registry',
    key: 'Let a CI job or a colleague deploy',
  },
  'Monitor the cluster': {
    status: 'Show the problems of the cluster, and how to fix them',
    ps: 'List the containers of all services',
    top: 'Show the use of CPU, memory and disks',
    ui: 'Open the web UI',
  },
}

/** Maps the name of each group to its tasks, and each task to its steps. */
const groupTasks: Readonly<Record<string, Readonly<Record<string, readonly string[]>>>> = {
  address: {
    'To give the cluster an address on its LAN that survives the failure of a node': [
      'agent address add 192.168.1.50',
    ],
  },
  config: {
    'To give a service a small file': [
      'agent config create motd ./motd.txt',
      'agent service update --config-add source=motd,target=/etc/motd web',
    ],
  },
  container: {
    'To run a program once on this node, outside any service': [
      'agent container run --rm -it alpine sh',
    ],
  },
  host: {
    'To give a service of a Compose project a domain with HTTPS': [
      '# Add this to the service in the Compose file:',
      '#   labels: {skep.host: shop.example}',
      'agent stack deploy',
      'agent host ls',
    ],
    'For a service outside any stack': [
      'agent service update --label-add skep.host=shop.example web',
    ],
    'To require a password': [
      'htpasswd -nB ann > users.txt',
      '# Add this to the service, and then to the top of the Compose file:',
      '#   labels: {skep.host: shop.example, skep.host.auth: "secret:users"}',
      '#   secrets: {users: {file: ./users.txt}}',
      'agent stack deploy',
    ],
  },
  image: {
    'To send an image from Docker on this machine to the cluster, without a registry': [
      'agent image push shop/web:2',
    ],
  },
  key: {
    'To let a CI job or a colleague deploy one stack': [
      'agent key create ci --role deploy --stack shop',
    ],
  },
  network: {
    'To connect the services of several stacks': [
      'agent network create --driver overlay shared',
      '# Name it in each Compose file, with "external: true".',
    ],
  },
  node: {
    'To take a machine out for maintenance, and to bring it back': [
      'agent node update --availability drain n2',
      'agent node update --availability active n2',
    ],
    'To add a machine, run the command that this prints there': ['agent token worker'],
    'To rename a machine, run these commands there': [
      'hostnamectl set-hostname NAME',
      'agent restart',
    ],
  },
  secret: {
    'To store a password, which a Compose file names with "external: true"': [
      'agent secret create db_password ./password.txt',
    ],
    'To receive problems as alerts through ntfy (or else slack or webhook)': [
      'echo https://ntfy.sh/TOPIC | agent secret create -l skep.alert=ntfy phone -',
      '# The test sends the current problems, or "No problems".',
      'agent status --test-alert phone',
    ],
  },
  service: {
    'To run one image without a Compose file': [
      'agent service create --name web --replicas 2 --publish 8080:80 nginx:1.27',
    ],
    'To see why a service does not run': [
      'agent service ps --no-trunc web',
      'agent service logs web',
    ],
  },
  stack: {
    'To deploy or update the Compose project in this directory': [
      'agent stack diff',
      'agent stack deploy --wait',
    ],
    'To undo a deployment': ['agent stack rollback'],
    'To run a service every night': [
      '# Add this to the service in the Compose file:',
      '#   labels: {skep.schedule: "0 3 * * *"}',
      '#   deploy: {mode: replicated-job}',
      'agent stack deploy',
    ],
    'To run the project separately on each box of a fleet': [
      '# Add this to the top of the Compose file:',
      '#   x-skep-each-node: [node.role==worker]',
      'agent stack deploy --rollback-on-failure',
      'agent stack nodes',
    ],
  },
  swarm: {
    'To move the stacks of a Docker Swarm to Skep': ['agent swarm import --dry-run'],
    'To change a setting of the cluster, such as its name': ['agent swarm update --name berlin'],
  },
  token: {
    'To add a machine, run the command that this prints there': ['agent token worker'],
    'To let the boxes of a fleet join with a label': ['agent token create shops --label kind=shop'],
  },
  volume: {
    'To back up a volume every night': [
      '# Put RESTIC_REPOSITORY and RESTIC_PASSWORD into backup.env, and keep it.',
      'agent secret create backup backup.env',
      '# Add this to the service in the Compose file:',
      '#   labels: {skep.backup.schedule: "0 3 * * *"}',
      'agent stack deploy',
    ],
    'To restore its latest backup': ['agent volume restore shop_data'],
  },
}

/** Returns the tasks of a group such as "agent stack". The most common task comes first. */
export function groupTasksOf(
  path: string,
): readonly { readonly title: string; readonly lines: readonly string[] }[] {
  const tasks = groupTasks[path.slice(path.indexOf(' ') + 1)] ?? {}
  return Object.entries(tasks).map(([title, lines]) => ({ title, lines }))
}
