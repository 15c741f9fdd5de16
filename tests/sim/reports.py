"""Drives `mesh.progress.gossip` on virtual time, as `mesh.progress.report_exchange` does in a real node."""

from meshnode.mesh.progress.gossip import Gossip
from meshnode.mesh.progress.report_jobs import active_sites, update_reports
from sim.schedule import MS, SECOND

JOB = "reports"


class Reports:
    def __init__(self, process):
        self._process = process
        self.gossip = Gossip(process.node.site)

    def schedule_round(self):
        self._process.after(SECOND, self._round, idle=True)

    def _round(self):
        context, now_ms = self._process.context, self._process.node.world.schedule.now_us // MS
        job = self.gossip.next_job(active_sites(context.membership), context.commits, now_ms, publishing=True)

        def done(result):
            self.gossip.finished(result, now_ms)
            self._send()

        def failed(_error):
            self.gossip.failed(job)
            self.schedule_round()

        if job is None:
            self._send()
        else:
            self._process.submit(JOB, lambda: update_reports(context, job), done, failed)

    def _send(self):
        for site, end in list(self._process.ends.items()):
            if (frame := self.gossip.frame_for(site, end.session.peer_links or ())) is not None:
                end.progress(frame)
        self.schedule_round()
