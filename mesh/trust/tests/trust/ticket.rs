use crate::fixture::*;
use orbweave_model::Wall;
use orbweave_trust::*;

#[test]
fn a_ticket_round_trips_through_its_text_form() {
    let ticket = Fixture::new().ticket();
    let text = ticket.to_string();
    assert!(text.starts_with("ow1") && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit()));
    assert_eq!(text.parse(), Ok(ticket.clone()));
    assert_eq!(format!("  {text}\n").parse(), Ok(ticket), "surrounding whitespace is ignored");
}

#[test]
fn a_damaged_ticket_is_distinguished_from_other_text() {
    let text = Fixture::new().ticket().to_string();
    assert_eq!("https://example.org".parse::<Ticket>(), Err(TicketTextError::Prefix));
    assert_eq!("".parse::<Ticket>(), Err(TicketTextError::Prefix));
    assert_eq!("ow1".parse::<Ticket>(), Err(TicketTextError::Checksum));
    assert_eq!("ow1é".parse::<Ticket>(), Err(TicketTextError::Alphabet));
    assert_eq!(format!("{text}1").parse::<Ticket>(), Err(TicketTextError::Alphabet));
    assert_eq!(format!("ow1{}", "a".repeat(10_000)).parse::<Ticket>(), Err(TicketTextError::TooLong));
    let upper_case = format!("ow1{}", text[3..].to_ascii_uppercase());
    assert_eq!(upper_case.parse::<Ticket>(), Err(TicketTextError::Alphabet));
}

#[test]
fn the_largest_ticket_fits_its_text_and_one_address_more_is_refused() {
    let mut ticket = Fixture::new().ticket();
    ticket.addresses = vec!["[2001:db8:ffff:ffff:ffff:ffff:ffff:ffff]:65535".parse().unwrap(); 16];
    assert_eq!(ticket.to_string().parse(), Ok(ticket.clone()));
    ticket.addresses.push("192.0.2.1:1".parse().unwrap());
    assert_eq!(ticket.to_string().parse::<Ticket>(), Err(TicketTextError::TooManyAddresses));
}

#[test]
fn a_ticket_does_not_print_its_token() {
    let printed = format!("{:?}", Ticket { token: [0xab; 32], ..Fixture::new().ticket() });
    assert!(!printed.contains("171, 171") && !printed.contains("abab"));
}

#[test]
fn a_token_admits_up_to_its_limit_of_nodes_and_allows_retries() {
    let mut book = TicketBook::new();
    book.issue([5; 32], 2, NOW + HOUR).unwrap();
    assert_eq!(book.redeem(&[5; 32], node(1), NOW), Ok(()));
    assert_eq!(book.redeem(&[5; 32], node(1), NOW), Ok(()), "a retry after a lost response consumes no use");
    assert_eq!(book.redeem(&[5; 32], node(2), NOW), Ok(()));
    assert_eq!(book.redeem(&[5; 32], node(3), NOW), Err(TicketError::UsedUp { uses: 2 }));
    assert_eq!(book.redeem(&[5; 32], node(1), NOW), Ok(()));
    assert_eq!(book.redeem(&[6; 32], node(1), NOW), Err(TicketError::Unknown));
}

#[test]
fn an_expired_token_is_rejected_and_removed_by_pruning() {
    let mut book = TicketBook::new();
    book.issue([5; 32], 2, NOW + HOUR).unwrap();
    book.issue([6; 32], 1, NOW + DAY).unwrap();
    assert_eq!(book.redeem(&[5; 32], node(1), NOW + HOUR), Err(TicketError::Expired));
    assert!(book.prune(NOW + HOUR) && !book.prune(NOW + HOUR));
    assert_eq!(book.redeem(&[5; 32], node(1), NOW), Err(TicketError::Unknown));
    assert_eq!(book.redeem(&[6; 32], node(1), NOW), Ok(()));
    assert_eq!(book.len(), 1);
}

#[test]
fn tickets_and_uses_are_bounded() {
    let mut book = TicketBook::new();
    assert_eq!(book.issue([0; 32], 0, NOW), Err(TicketError::Uses { uses: 0 }));
    assert_eq!(book.issue([0; 32], u32::MAX, NOW), Err(TicketError::Uses { uses: u32::MAX }));
    for i in 0..TICKETS_MAX {
        book.issue([i as u8; 32], 1, Wall(u64::MAX)).unwrap();
    }
    assert_eq!(book.issue([1; 32], 1, NOW), Err(TicketError::TooMany));
    assert_eq!(TicketBook::decode(&book.encode()), Ok(book));
    let mut book = TicketBook::new();
    book.issue([1; 32], 1, NOW).unwrap();
    assert_eq!(book.issue([1; 32], 1, NOW), Err(TicketError::Repeated));
}

#[test]
fn an_encoded_book_keeps_the_joined_nodes_and_contains_no_token() {
    let mut book = TicketBook::new();
    book.issue([0xab; 32], 2, NOW + HOUR).unwrap();
    book.redeem(&[0xab; 32], node(1), NOW).unwrap();
    let bytes = book.encode();
    assert!(!bytes.windows(32).any(|w| w == [0xab; 32]), "only the token's hash is kept");
    let mut decoded = TicketBook::decode(&bytes).unwrap();
    assert_eq!(decoded, book);
    assert_eq!(decoded.redeem(&[0xab; 32], node(2), NOW), Ok(()));
    assert_eq!(decoded.redeem(&[0xab; 32], node(3), NOW), Err(TicketError::UsedUp { uses: 2 }));
}
