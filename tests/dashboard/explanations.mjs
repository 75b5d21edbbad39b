// The pages of Services, Ingresses, CronJobs and autoscalers show what `kontiki explain` finds.

import { button, region, rows, see, visit } from './support/browser.mjs';
import { apply, createNamespace, deployment, IDLE, ingress, kubectl, podSpec, service } from './support/cluster.mjs';

const PORT = 28419;

export async function requestPathNamesTheStepThatFails({ open }) {
  await createNamespace('path');
  await apply(
    deployment('path', 'deaf', 1, podSpec(IDLE)),
    service('path', 'deaf', { ports: [{ port: 80, targetPort: PORT }] }),
    ingress('path', 'deaf', 'deaf.example'),
  );
  await kubectl('-n', 'path', 'rollout', 'status', 'deployment/deaf');
  const page = await open();
  const card = region(page, 'Request path');
  await visit(page, 'objects/ingresses.networking.k8s.io/path/deaf');
  await see(card, 'deaf.example');
  await see(rows(card), 'Failed', String(PORT));
  await visit(page, 'objects/services/path/deaf');
  await see(page.getByRole('main'), 'Selector');
  await see(rows(card), 'Failed', String(PORT));

  await kubectl('-n', 'path', 'exec', 'deployment/deaf', '--', '/bin/busybox', 'httpd', '-p', String(PORT));
  await button(card, 'Try again').click();
  await rows(card).filter({ hasText: 'Failed' }).waitFor({ state: 'detached' });
  await see(rows(card).last(), 'OK', String(PORT));
  await kubectl('delete', '-n', 'path', 'ingress/deaf', 'deployment/deaf');
}

export async function cronJobsAndAutoscalersAreDiagnosed({ open }) {
  await createNamespace('later');
  const template = { spec: { ...podSpec('true'), restartPolicy: 'Never' } };
  const metadata = { namespace: 'later', name: 'report' };
  await apply(
    {
      apiVersion: 'batch/v1',
      kind: 'CronJob',
      metadata,
      spec: { schedule: '0 3 * * *', suspend: true, jobTemplate: { spec: { template } } },
    },
    {
      apiVersion: 'autoscaling/v2',
      kind: 'HorizontalPodAutoscaler',
      metadata,
      spec: { maxReplicas: 2, scaleTargetRef: { apiVersion: 'apps/v1', kind: 'Deployment', name: 'absent' } },
    },
  );
  const page = await open();
  const card = region(page, 'Diagnosis');
  await visit(page, 'applications/later/cronjobs/report');
  await see(card, 'The CronJob is suspended', 'has never run');
  await visit(page, 'objects/horizontalpodautoscalers.autoscaling/later/report');
  await see(card.locator('.note'), 'absent');
}
