//! Tests of fair sharing among services and of guest cancellation.

use super::*;
use std::future::poll_fn;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc;
use std::time::Duration;

/// Returns a guest that spins for one millisecond per slice until `stop` is set.
fn busy_guest(stop: &Arc<AtomicBool>, slices: &Arc<AtomicU64>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let (stop, slices) = (Arc::clone(stop), Arc::clone(slices));
    Box::pin(async move {
        while !stop.load(SeqCst) {
            let started = Instant::now();
            while started.elapsed() < Duration::from_millis(1) {
                std::hint::spin_loop();
            }
            slices.fetch_add(1, SeqCst);
            tokio::task::yield_now().await;
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_with_many_guests_gets_no_more_than_one_with_few() {
    let pool = FairThreadPool::start(1).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let (many, few) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let (share_of_many, share_of_few) = (Arc::default(), Arc::default());
    let mut handles: Vec<_> = (0..20).map(|_| pool.spawn(&share_of_many, busy_guest(&stop, &many))).collect();
    handles.push(pool.spawn(&share_of_few, busy_guest(&stop, &few)));
    while many.load(SeqCst) + few.load(SeqCst) < 200 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    stop.store(true, SeqCst);
    for guest in handles {
        assert_eq!(guest.await, Some(()));
    }
    let (many, few) = (many.load(SeqCst), few.load(SeqCst));
    assert!(few * 2 > many, "twenty guests of one service: {many} slices, one of another: {few}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_guest_is_dropped() {
    struct Dropped(Arc<AtomicBool>);
    impl Drop for Dropped {
        fn drop(&mut self) {
            self.0.store(true, SeqCst);
        }
    }
    let pool = FairThreadPool::start(1).unwrap();
    for computing in [false, true] {
        let gone = Arc::new(AtomicBool::new(false));
        let witness = Dropped(Arc::clone(&gone));
        let inner = busy_guest(&Arc::default(), &Arc::default());
        let handle = pool.spawn(
            &Arc::default(),
            Box::pin(async move {
                let _witness = witness;
                if computing {
                    inner.await;
                } else {
                    std::future::pending::<()>().await;
                }
            }),
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
        drop(handle);
        while !gone.load(SeqCst) {
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_waits_is_woken() {
    let pool = FairThreadPool::start(2).unwrap();
    let handle = pool.spawn(
        &Arc::default(),
        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(5)).await;
            7
        }),
    );
    assert_eq!(handle.await, Some(7));
}

/// Spawns a guest that occupies its thread until the sender is dropped.
fn blocked_guest(
    pool: &FairThreadPool,
    service: &Arc<CpuUsage>,
) -> (mpsc::SyncSender<()>, GuestTaskHandle<bool>) {
    let (release, released) = mpsc::sync_channel(0);
    (release, pool.spawn(service, Box::pin(async move { released.recv().is_err() })))
}

/// Lets a blocked guest finish, and checks that the pool wakes its caller.
async fn assert_caller_is_woken((release, mut guest): (mpsc::SyncSender<()>, GuestTaskHandle<bool>)) {
    let finish = async move {
        drop(release);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = tokio::time::sleep(Duration::from_secs(20)) => panic!("the caller was not woken"),
        result = &mut guest => assert_eq!(result, Some(true)),
        () = finish => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn result_is_delivered_behind_calls_that_never_finish() {
    for computing in [false, true] {
        let (pool, service) = (FairThreadPool::start(1).unwrap(), Arc::default());
        let first = blocked_guest(&pool, &service);
        let endless = move |cx: &mut Context<'_>| {
            if computing {
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        };
        let _backlog: Vec<_> = (0..8).map(|_| pool.spawn(&service, Box::pin(poll_fn(endless)))).collect();
        assert_caller_is_woken(first).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn result_does_not_wait_for_another_services_guest() {
    let (pool, other_service) = (FairThreadPool::start(1).unwrap(), Arc::default());
    let first = blocked_guest(&pool, &Arc::default());
    let _backlog: Vec<_> = (0..8).map(|_| blocked_guest(&pool, &other_service)).collect();
    assert_caller_is_woken(first).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn caller_finds_a_held_result_at_its_deadline() {
    let (pool, service) = (FairThreadPool::start(1).unwrap(), Arc::default());
    let (release, first) = blocked_guest(&pool, &service);
    let (start, second_has_started) = oneshot::channel();
    let _second = pool.spawn(&service, Box::pin(async move { start.send(()) }));
    let _backlog: Vec<_> = (0..8).map(|_| blocked_guest(&pool, &service)).collect();
    drop(release);
    second_has_started.await.unwrap();
    assert_eq!(tokio::time::timeout(Duration::ZERO, first).await, Ok(Some(true)));
}

#[test]
fn a_worker_yields_after_each_slice_or_delivery_but_not_after_each_short_wait() {
    let mut timer = YieldTimer::default();
    let yields = (0..100).filter(|_| timer.is_due(limit::EPOCH_STEP / 50, false, false)).count();
    assert_eq!(yields, 4);
    assert!(timer.is_due(limit::EPOCH_STEP, false, false));
    assert!(timer.is_due(Duration::ZERO, true, false));
    assert!(!timer.is_due(limit::EPOCH_STEP, true, true) && timer.is_due(limit::EPOCH_STEP, true, true));
}
